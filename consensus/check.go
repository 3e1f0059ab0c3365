package consensus

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

// Replicas apply the same entries and so have the same rows. A disk that returns something else, memory that flips a bit and a state machine that is not
// deterministic make them differ, and nobody would know until the replica leads. So a leader compares now and then: it puts an entry without
// commands into the log, has every member read its whole state as it was right after that entry, and compares the sums.

// A Digest is a sum of a replica's content after one entry.
type Digest struct {
	Index dc.Index
	Rows  uint64
	Bytes uint64
	Sum   []byte
}

// A Digester is a StateMachine whose content can be compared. Digest reads it as it was after entry at, one without commands, while later entries are
// applied; it takes as long as reading everything does, and waits until the entry is applied. dc.Again: that version is not kept any more.
type Digester interface {
	Digest(ctx context.Context, at dc.Index) (Digest, error)
}

// Compared is what a comparison found.
type Compared struct {
	At       time.Time
	Took     time.Duration // from At on; zero if another node compared
	Index    dc.Index
	Through  dc.Index          // last entry that the comparison itself put into the log; zero if another node compared
	Replicas []ComparedReplica // by node
	// Differ are those unlike what a majority of the voters has. Undecided says that they differ and no majority agrees.
	Differ    []dc.NodeID
	Undecided bool
	// Retries counts the unfinished comparisons by this replica that came directly before.
	Retries int
}

// ComparedReplica is one member's content.
type ComparedReplica struct {
	Node dc.NodeID
	Digest
	Err error // it did not tell
}

// Unfinished lists the members that gave no sum. A comparison has not passed unless there are none.
func (c *Compared) Unfinished() (nodes []dc.NodeID) {
	for _, r := range c.Replicas {
		if r.Err != nil {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// stallLooks is how often in Timing.CompareStall a member is asked for its progress.
const stallLooks = 16

// compareTries is how often a comparison begins anew when a replica's checkpoint came in between.
const compareTries = 5

// Compare has all members sum up their content and compares it. Only the leader does. It takes long: see Digester. One at a time: dc.Busy.
func (g *Group) Compare(ctx context.Context) (c *Compared, err error) {
	if !g.comparing.TryLock() {
		return nil, dc.Errorf(dc.Busy, "compare", g.cfg.ID.String(), "a comparison of the replicas is already running")
	}
	defer g.comparing.Unlock()
	for try := range compareTries {
		c, err = g.compare(ctx, try < compareTries-1)
		if err != nil ||
			!slices.ContainsFunc(c.Replicas, func(r ComparedReplica) bool { return dc.KindOf(r.Err) == dc.Again }) {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	if last := g.compared; last != nil && len(last.Unfinished()) > 0 {
		c.Retries = last.Retries + 1
	}
	g.compared = c
	g.mu.Unlock()
	c.report(g.log)
	g.condemn(ctx, c)
	return c, nil
}

// Compared is what the last comparison by this replica found; nil if there was none.
func (g *Group) Compared() *Compared {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.compared
}

// compare makes one attempt. If another may follow, it ends at the first dc.Again.
func (g *Group) compare(ctx context.Context, mayRepeat bool) (*Compared, error) {
	lead, ok := g.leading()
	if !ok {
		return nil, g.notLeader("compare")
	}
	through := dc.Index(0)
	marking, cancel := context.WithTimeout(ctx, g.host.cfg.Timing.CompareStall)
	defer cancel()
	index, err := g.mark(marking)
	if err == nil {
		retry.Sleep(ctx, g.host.cfg.Timing.Rest) // or they would gather its commit with the one before
		through, err = g.mark(marking)           // with the second, followers hear at once that the first is committed
	}
	if err != nil {
		return nil, err
	}
	c := &Compared{At: time.Now(), Index: index, Through: through}
	members := g.members()
	var mu sync.Mutex
	var wg, watching sync.WaitGroup
	defer watching.Wait()
	summing, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	watching.Go(func() {
		for retry.Sleep(summing, g.host.cfg.Timing.Election) {
			if now, _ := g.leading(); now.term != lead.term {
				stop(g.notLeader("compare"))
			}
		}
	})
	for n := range members {
		wg.Go(func() {
			r := ComparedReplica{Node: n}
			r.Digest, r.Err = g.awaitDigest(summing, n, c.Index)
			if mayRepeat && errors.Is(r.Err, dc.Again) {
				stop(r.Err)
			}
			mu.Lock()
			defer mu.Unlock()
			c.Replicas = append(c.Replicas, r)
		})
	}
	wg.Wait()
	if err := ctx.Err(); err != nil { // the caller has left, which says nothing about the replicas
		return nil, dc.Errorf(dc.KindOf(err), "compare", g.cfg.ID.String(), "%w", err)
	}
	if err := context.Cause(summing); errors.Is(err, dc.NotLeader) {
		return nil, err
	}
	c.Took = time.Since(c.At)
	slices.SortFunc(c.Replicas, func(a, b ComparedReplica) int { return int(int64(a.Node) - int64(b.Node)) })
	c.judge(members)
	return c, nil
}

// mark puts an entry without commands into the log and returns when it is applied here.
func (g *Group) mark(ctx context.Context) (dc.Index, error) { return g.marked(ctx, g.prop.send(nil)) }

// marked waits until an entry without commands is applied here, and gives its index.
func (g *Group) marked(ctx context.Context, f raft.ApplyFuture) (dc.Index, error) {
	// The call ends at the latest with the group: see answer.
	if _, err := chans.Await(ctx, 0, func() error { return g.answer(f) }); err != nil {
		return 0, g.proposalError(err)
	}
	return dc.Index(f.Index()), nil
}

// awaitDigest waits for a member's sum for as long as the member makes progress.
func (g *Group) awaitDigest(ctx context.Context, n dc.NodeID, at dc.Index) (Digest, error) {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watching.Go(func() {
		limit, seen := g.host.cfg.Timing.CompareStall, uint64(0)
		for idle := 0; idle < stallLooks && retry.Sleep(ctx, limit/stallLooks); {
			idle++
			if steps := g.digestSteps(ctx, n); steps > seen {
				seen, idle = steps, 0
			}
		}
		cancel(dc.Errorf(dc.Unavailable, "compare", g.cfg.ID.String(), "node %s has made no progress for %v", n, limit))
	})
	d, err := g.digestOf(ctx, n, at)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return d, err
}

// digestSteps is zero for a node that does not answer, or is older than 0.14.
func (g *Group) digestSteps(ctx context.Context, n dc.NodeID) uint64 {
	if n == g.host.cfg.Node {
		return replica{g}.DigestSteps()
	}
	p, _ := g.host.transport.Progress(ctx, n, g.cfg.ID)
	return p.GetDigestSteps()
}

// SkipsFull tells whether this leader sends n no entries because n's disk is full.
func (g *Group) SkipsFull(n dc.NodeID) bool {
	return slices.Contains(g.lane.Census().Full, n) && g.lane.Spare(n)
}

func (g *Group) digestOf(ctx context.Context, n dc.NodeID, at dc.Index) (Digest, error) {
	if n == g.host.cfg.Node {
		return g.digest(ctx, at)
	}
	if g.SkipsFull(n) { // it would wait for the entry in vain
		return Digest{}, dc.Errorf(dc.Unavailable, "compare", g.cfg.ID.String(),
			"node %s is full and takes no entries", n)
	}
	r, err := g.host.transport.Digest(ctx, n, g.cfg.ID, uint64(at))
	if err != nil {
		return Digest{}, err
	}
	if r.Gone {
		return Digest{}, dc.Errorf(dc.Again, "compare", g.cfg.ID.String(),
			"node %s no longer keeps the state after entry %d", n, at)
	}
	return Digest{Index: at, Rows: r.Rows, Bytes: r.Bytes, Sum: r.Sum}, nil
}

func (g *Group) digest(ctx context.Context, at dc.Index) (Digest, error) {
	if g.Rebuilding() != "" {
		return Digest{}, dc.Errorf(dc.Unavailable, "compare", g.cfg.ID.String(), "the replica is being rebuilt")
	}
	d, ok := g.cfg.Machine.(Digester)
	if !ok {
		return Digest{}, dc.Errorf(dc.Unsupported, "compare", g.cfg.ID.String(), "the state machine's content cannot be compared")
	}
	return d.Digest(ctx, at)
}

// judge finds who differs: what more than half of the voters have is right.
func (c *Compared) judge(members map[dc.NodeID]bool) {
	voters, have := 0, map[string]int{}
	for _, voter := range members {
		if voter {
			voters++
		}
	}
	for _, r := range c.Replicas {
		if r.Err == nil && members[r.Node] {
			have[string(r.Sum)]++
		}
	}
	right := ""
	for sum, n := range have {
		if n > voters/2 {
			right = sum
		}
	}
	for _, r := range c.Replicas {
		switch {
		case r.Err != nil:
		case right != "" && string(r.Sum) != right:
			c.Differ = append(c.Differ, r.Node)
		case right == "" && !bytes.Equal(r.Sum, c.first()):
			c.Undecided = true
		}
	}
}

// first is the sum of the first that told.
func (c *Compared) first() []byte {
	for _, r := range c.Replicas {
		if r.Err == nil {
			return r.Sum
		}
	}
	return nil
}

// report says what was found, loudly if anything is wrong.
func (c *Compared) report(log *slog.Logger) {
	if len(c.Differ) == 0 && !c.Undecided {
		for _, r := range c.Replicas {
			if r.Err != nil {
				log.Warn("a replica was not compared", "index", uint64(c.Index), "node", r.Node.String(), "err", r.Err)
			}
		}
		if len(c.Unfinished()) == 0 {
			log.Debug("the replicas have the same content", "index", uint64(c.Index))
		}
		return
	}
	for _, r := range c.Replicas {
		log.Error("REPLICAS DIFFER", "index", uint64(c.Index), "node", r.Node.String(), "rows", r.Rows, "bytes", r.Bytes, "sum", hex.EncodeToString(r.Sum),
			"wrong", slices.Contains(c.Differ, r.Node), "undecided", c.Undecided, "err", r.Err)
	}
}

func (c *Compared) encode() *transport.CompareReply {
	out := &transport.CompareReply{Index: uint64(c.Index), Undecided: c.Undecided}
	for _, r := range c.Replicas {
		x := &transport.ComparedReplica{Node: uint64(r.Node), Rows: r.Rows, Bytes: r.Bytes, Sum: r.Sum, Differs: slices.Contains(c.Differ, r.Node)}
		if r.Err != nil {
			x.Err = r.Err.Error()
		}
		out.Replicas = append(out.Replicas, x)
	}
	return out
}

func decodeCompared(r *transport.CompareReply) *Compared {
	c := &Compared{At: time.Now(), Index: dc.Index(r.Index), Undecided: r.Undecided}
	for _, x := range r.Replicas {
		have := ComparedReplica{Node: dc.NodeID(x.Node), Digest: Digest{Index: c.Index, Rows: x.Rows, Bytes: x.Bytes, Sum: x.Sum}}
		if x.Err != "" {
			have.Err = errors.New(x.Err)
		}
		if x.Differs {
			c.Differ = append(c.Differ, have.Node)
		}
		c.Replicas = append(c.Replicas, have)
	}
	return c
}

// CompareOn has leader, another node, compare the replicas of g; see [Group.Compare].
func (h *Host) CompareOn(ctx context.Context, leader dc.NodeID, g dc.GroupID) (*Compared, error) {
	r, err := h.transport.Compare(ctx, leader, g, false)
	if err != nil {
		return nil, err
	}
	return decodeCompared(r), nil
}

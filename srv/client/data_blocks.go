package client

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

const (
	replicas      = file.Replicas
	enoughNodes   = 2                      // replicas that a write waits for
	putTimeout    = 4 * time.Second        // for one replica of one block
	straggle      = 300 * time.Millisecond // how long a write that has enough waits for the rest
	spaceTimeout  = time.Second
	suspectFor    = 5 * time.Second // how long a node that failed is asked last
	fullFor       = 5 * time.Second // how long a node that had no room is given blocks last
	spaceFreshFor = 3 * time.Second
)

// marks are nodes that are remembered for a while.
type marks struct {
	mu    sync.Mutex
	until map[dc.NodeID]time.Time
}

func (m *marks) set(n dc.NodeID, lasts time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.until == nil {
		m.until = map[dc.NodeID]time.Time{}
	}
	m.until[n] = time.Now().Add(lasts)
}

func (m *marks) clear(n dc.NodeID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.until, n)
}

func (m *marks) has(n dc.NodeID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Now().Before(m.until[n])
}

// suspects remembers nodes that a moment ago failed, had no room, or were overtaken in a read. The last are given blocks all the same.
type suspects struct {
	failed, full, slow marks
	// overdue nodes have yet to answer a read of a piece that was decoded instead.
	overdue marks
	// wasFull lasts longer than full. It keeps a node from being chosen as a peer while there are others.
	wasFull marks
	// failures counts the marks that can make other nodes better peers.
	failures atomic.Uint64

	mu    sync.Mutex
	space file.Space // as last gathered
	at    time.Time
}

func (s *suspects) add(n dc.NodeID) {
	s.failed.set(n, suspectFor)
	s.failures.Add(1)
}

func (s *suspects) has(n dc.NodeID) bool { return s.failed.has(n) }

// note takes in how a write to n went. A full disk is no reason to suspect the node, but others are asked first.
func (s *suspects) note(n dc.NodeID, err error) {
	switch {
	case err == nil:
		s.failed.clear(n)
		s.full.clear(n)
		s.wasFull.clear(n)
	case errors.Is(err, dc.NoSpace):
		s.full.set(n, fullFor)
		s.wasFull.set(n, wasFullFor)
		s.failures.Add(1)
		s.failed.clear(n)
	default:
		s.add(n)
	}
}

func (d *Data) nodes() []dc.NodeID {
	if d.cfg.Nodes != nil {
		if nodes := d.cfg.Nodes(); len(nodes) > 0 {
			return nodes
		}
	}
	g, err := d.c.Group(d.first().name)
	if err != nil {
		return nil
	}
	return d.c.cfg.Directory.Replicas(g)
}

// order orders peers for a new block: this node, then the others in random order, then suspects, then those that had no
// room a moment ago. Of equals, those come first that fail together least.
func (d *Data) order(peers []dc.NodeID, copies int) []dc.NodeID {
	nodes := slices.Clone(peers)
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	class := make(map[dc.NodeID]int, len(nodes))
	for _, n := range nodes {
		class[n] = d.rank(n)
		if d.suspect.full.has(n) {
			class[n] = rankFull
		}
	}
	slices.SortStableFunc(nodes, func(a, b dc.NodeID) int { return class[a] - class[b] })
	if d.cfg.Domain != nil {
		d.spread(nodes, class, copies)
	}
	return nodes
}

// spread puts nodes of one class that share least with those before them before the others, for as many as a block has.
func (d *Data) spread(nodes []dc.NodeID, class map[dc.NodeID]int, copies int) {
	shared := func(n dc.NodeID, before []dc.NodeID) (pairs int) {
		zone, rack := d.cfg.Domain(n)
		for _, o := range before {
			if z, r := d.cfg.Domain(o); z == zone {
				if pairs += copies; r == rack { // a zone counts for more than all racks
					pairs++
				}
			}
		}
		return pairs
	}
	for i := 1; i < min(copies, len(nodes)); i++ {
		best, least := i, shared(nodes[i], nodes[:i])
		for j := i + 1; j < len(nodes) && least > 0 && (class[nodes[j]] == class[nodes[i]]); j++ {
			if s := shared(nodes[j], nodes[:i]); s < least {
				best, least = j, s
			}
		}
		nodes[i], nodes[best] = nodes[best], nodes[i]
	}
}

// The order in which nodes are asked.
const (
	rankSelf = iota
	rankOther
	rankSuspect
	rankFull
)

func (d *Data) rank(n dc.NodeID) int {
	switch {
	case n == d.c.Node() && d.cfg.Store != nil:
		return rankSelf
	case d.suspect.has(n):
		return rankSuspect
	}
	return rankOther
}

// WriteBlock stores data, which nobody may change afterwards, as a new block on three nodes, or as many as there are, and tells where it is.
// It returns once two have it and the third has, has failed, is slow, or was a moment ago; a node that fails is replaced by another. dc.NoSpace
// if too few have room, dc.Unavailable if too few answer until ctx ends; then it tells where the block is nevertheless, for [Data.DiscardBlocks].
// [file.WithLayout] sets another number of nodes.
func (d *Data) WriteBlock(ctx context.Context, ino file.Ino, data []byte) (file.Location, error) {
	return d.writeBlock(ctx, ino, data, false)
}

// writeBlock is WriteBlock, with sync as of a newBlock.
func (d *Data) writeBlock(ctx context.Context, ino file.Ino, data []byte, sync bool) (l file.Location, err error) {
	id, err := d.newBlockID() // one for all attempts: a store that has the block already says yes
	if err != nil {
		return l, err
	}
	b, began := &newBlock{id, ino, data, file.Sum(0, data), sync, file.LayoutOf(ctx), true}, d.c.Clock()
	err = persist(ctx, func(ctx context.Context) (err error) {
		l, err = d.place(ctx, b)
		for errors.Is(err, dc.NoSpace) && d.AwaitTrash(ctx, began) {
			full := err
			if l, err = d.place(ctx, b); err != nil && ctx.Err() != nil { // the wait for room has used up the time
				return full
			}
		}
		return err
	})
	l.WrittenMs = began
	return l, err
}

func (d *Data) newBlockID() (id file.BlockID, _ error) {
	switch {
	case d.cfg.Worker:
		return file.WorkerBlockID(d.c.Node(), d.c.cfg.Now(), d.written.Add(1)), nil
	case d.cfg.Store != nil:
		return d.cfg.Store.NewID(), nil
	}
	return id, dc.Errorf(dc.Unsupported, "block.write", "", "this node has no block store, so it cannot name blocks")
}

// InlineBlock names data, which nobody may change afterwards, as a block that its commit carries: see
// [file.Location.Inline]. It takes up to file.MaxInlineCommitBytes.
func (d *Data) InlineBlock(data []byte) (file.Location, error) {
	id, err := d.newBlockID()
	return file.Location{Block: id, Bytes: len(data), Durable: true, Inline: data}, err
}

// persist repeats an attempt while it finds too few nodes, or no leader, and ctx lasts. One refusal proves little: a connection to a node that has just come back refuses
// every call at once until it dials again, up to a second later.
func persist(ctx context.Context, attempt func(context.Context) error) error {
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	for backoff := newBackoff(); ; {
		err := attempt(ctx)
		if err == nil || !retriable(err) {
			return err
		}
		if !backoff.Wait(ctx) {
			return dc.Errorf(dc.KindOf(ctx.Err()), "", "", "%w", err)
		}
	}
}

// A putOutcome is a node's answer to a new block.
type putOutcome struct {
	node dc.NodeID
	err  error
}

// place asks each node once at most to store a block.
func (d *Data) place(ctx context.Context, b *newBlock) (file.Location, error) {
	const op = "block.write"
	copies := b.layout.Replicas()
	placement := d.placement(len(b.data), copies)
	id, nodes, spare := b.id, d.order(placement.peers, copies), placement.spare
	enough, want := min(enoughNodes, copies, len(nodes)), min(copies, len(nodes))
	if enough == 0 {
		return file.Location{}, dc.Errorf(dc.Unavailable, op, id.String(), "no node with a block store is known")
	}
	outcomes := make(chan putOutcome, len(nodes))
	running := map[dc.NodeID]bool{} // by node: whether it is worth waiting for
	way := &delivery{newBlock: b, chain: d.chainOf(b, nodes[:want])}
	if b.sync && len(b.data) <= smallBlock {
		way.syncing = nodes[:enough]
	}
	next := func() {
		n := nodes[0]
		nodes = nodes[1:]
		running[n] = !d.suspect.has(n)
		d.writes.Go(func() {
			d.deliver(context.WithoutCancel(ctx), n, way, func(err error) {
				if !d.refused(err) {
					d.suspect.note(n, err)
				}
				outcomes <- putOutcome{n, err}
			})
		})
	}
	for range want {
		next()
	}
	l := file.Location{Block: id, Bytes: len(b.data), Layout: b.layout}
	var errs []error
	var late <-chan time.Time
	for len(running) > 0 {
		if len(l.Nodes) >= enough {
			if !slices.Contains(slices.Collect(maps.Values(running)), true) {
				return l, nil
			}
			if late == nil {
				late = time.After(straggle)
			}
		}
		select {
		case o := <-outcomes:
			delete(running, o.node)
			if o.err == nil {
				l.Nodes = append(l.Nodes, o.node)
				l.Durable = way.durableOn(l.Nodes)
				break
			}
			errs = append(errs, o.err)
			if len(nodes) == 0 {
				nodes, spare = spare, nil
			}
			if len(nodes) > 0 {
				next()
			}
		case <-late:
			for n := range running {
				d.suspect.add(n)
			}
			return l, nil
		case <-ctx.Done():
			if b.disposable {
				d.writes.Go(func() { d.discardLate(ctx, id, outcomes, len(running)) })
			}
			return l, dc.Errorf(dc.KindOf(ctx.Err()), op, id.String(), "%d of %d replicas written in time: %w",
				len(l.Nodes), enough, cmp.Or(errors.Join(errs...), ctx.Err()))
		}
	}
	if len(l.Nodes) >= enough {
		return l, nil
	}
	if !slices.ContainsFunc(errs, func(err error) bool { return !d.refused(err) }) && len(l.Nodes) == 0 {
		return l, errs[0]
	}
	return l, dc.Errorf(worst(errs), op, id.String(), "only %d of at least %d replicas could be written: %w", len(l.Nodes), enough, errors.Join(errs...))
}

// discardLate discards the copies that were still on their way when their writer gave up.
func (d *Data) discardLate(ctx context.Context, id file.BlockID, outcomes <-chan putOutcome, running int) {
	late := file.Location{Block: id}
	for range running {
		if o := <-outcomes; o.err == nil {
			late.Nodes = append(late.Nodes, o.node)
		}
	}
	d.DiscardBlocks(ctx, []file.Location{late})
}

// worst is the kind that a failed write is reported as: a full disk is what its user can do something about.
func worst(errs []error) dc.Kind {
	for _, err := range errs {
		if errors.Is(err, dc.NoSpace) {
			return dc.NoSpace
		}
	}
	return dc.Unavailable
}

// DiscardBlocks gives back the room of blocks that were written and that no commit has named or will: else each try to write to a disk that is nearly
// full would take some of what is left. Those of nodes that do not answer in time are collected an hour later.
// A write often fails because ctx has ended, so that ends only the wait for the deletion.
func (d *Data) DiscardBlocks(ctx context.Context, blocks []file.Location) {
	byNode := map[dc.NodeID][]file.BlockID{}
	for _, l := range blocks {
		for _, n := range l.Nodes {
			byNode[n] = append(byNode[n], l.Block)
		}
	}
	done := make(chan struct{})
	d.writes.Go(func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.c.cfg.AttemptTimeout)
		defer cancel()
		_, _ = askAll(slices.Collect(maps.Keys(byNode)), func(n dc.NodeID) (any, error) {
			return nil, d.DeleteBlocks(ctx, n, byNode[n])
		})
	})
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// DeleteBlocks has a node delete blocks, those that should be there excepted: see data.Blocks.Delete.
func (d *Data) DeleteBlocks(ctx context.Context, n dc.NodeID, ids []file.BlockID) error {
	return d.c.OnNode(ctx, n, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewBlockClient(cc).Delete(ctx, &dcpb.BlockDeleteRequest{Header: h, Blocks: blockBytes(ids)})
		return err
	})
}

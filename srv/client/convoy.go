package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/rpc"
)

// Most of what a get or a put costs is its way: the call, the confirmation of the leader, the entry of the log, the stored answer. So a node has only
// one call of a kind under way to a group, and what comes meanwhile travels together in the next. One caller waits for nobody; many share the cost.
// A second call would gain little: the leader has one message under way to each follower, too.

// convoyPutBytes is the largest change that travels with others.
const convoyPutBytes = 32 * dc.KiB

// convoyLate is after how long a caller without a deadline gets the default one: a timer for each would cost as much as the rest of its wait.
const convoyLate = 20 * time.Millisecond

// A convoyKey is what those that travel together have in common.
type convoyKey struct {
	table    uint64 // or topic; 0 in /dc/lock
	group    dc.GroupID
	uid, gid uint32
	job      string
	via      delegationKey
	values   bool   // of gets
	version  uint64 // of the settings, of publishes
	// continues keeps the later writes of replacements apart from first ones, which may wait for a reader that waits
	// for them.
	continues  bool
	shortLease bool // of gets; see WithShortLease
	// These fields are set only for changes by path, which are checked for the principal of the batch.
	groups string
	perm   dc.Perm // of the table
}

func convoyKeyOf(ctx context.Context, table uint64, g dc.GroupID) convoyKey {
	p, _ := dc.PrincipalOf(ctx)
	key := convoyKey{table: table, group: g, uid: p.UID, gid: p.GID, job: p.Job}
	if p.ByPath {
		key.groups = fmt.Sprint(p.Groups, p.KernelGroups)
	}
	if v := p.Via; v != nil {
		key.via = delegationKey{v.Login, v.JobID, v.Version, v.Subject, [...]bool{
			true, v.Narrowed, v.Admin, v.Unchecked, v.Anonymous, v.Web, v.Worker, v.Believed,
		}}
	}
	return key
}

// A delegationKey tells delegations apart as dc.Principal.Identity does, without its allocation for every get and put.
type delegationKey struct {
	login, job       uint64
	version, subject uint32
	flags            [8]bool
}

// convoys gathers questions Q, which have answers A.
type convoys[Q, A any] struct {
	// send asks many at once. For each attempt it takes the questions anew: where a caller has left there is the zero Q, about which nothing must be done.
	// An answer that is nil or missing means that nothing was done about that question, which must be asked alone.
	send    func(ctx context.Context, key convoyKey, questions func() []Q) ([]*A, error)
	changes bool

	mu    sync.Mutex
	roads map[convoyKey]*road[Q, A]
}

// A road is there while a call is under way on it.
type road[Q, A any] struct {
	waiting []*convoy[Q, A] // only the last has room
	who     dc.Principal    // of its first caller, without the process
}

type convoy[Q, A any] struct {
	// Guarded by the convoys' mu.
	questions []Q // by seat
	bytes     int
	aboard    int                // callers that have not left
	stop      context.CancelFunc // of its call, once that is under way

	trace span.Context // of its call, which is no caller's own

	late    chan struct{} // closed after convoyLate
	timer   *time.Timer   // of that
	done    chan struct{} // closed when the rest is set
	answers []*A
	err     error
}

// ask gets a question answered, with others if a call is under way, else by alone.
func (c *convoys[Q, A]) ask(ctx context.Context, cl *Client, key convoyKey, q Q, bytes int, alone func() (*A, error)) (*A, error) {
	if err := cl.checkPrincipal(ctx); err != nil { // a batch is sent with a principal of its own
		return nil, err
	}
	trace := span.From(ctx)
	v, seat := c.board(ctx, key, q, bytes, trace.Recorder)
	if v == nil {
		defer c.next(key)
		return alone()
	}
	s := trace.Start(span.Batch)
	s.Link = v.trace.Trace
	ended := v.wait(ctx)
	s.End(nil)
	if c.leave(key, v, seat); ended != nil {
		return nil, cl.gaveUp(ended, key.group, c.changes, nil, ended.Err())
	}
	if v.err != nil {
		return nil, v.err
	}
	if seat < len(v.answers) && v.answers[seat] != nil {
		return v.answers[seat], nil
	}
	return alone()
}

// wait returns nil when the answers are there, and else the context that has ended.
func (v *convoy[Q, A]) wait(ctx context.Context) (ended context.Context) {
	select {
	case <-v.done:
		return nil
	case <-ctx.Done():
		return ctx
	case <-v.late:
	}
	ctx, cancel := withDefaultDeadline(ctx)
	defer cancel()
	select {
	case <-v.done:
		return nil
	case <-ctx.Done():
		return ctx
	}
}

// board gives no convoy if the road is free.
func (c *convoys[Q, A]) board(
	ctx context.Context, key convoyKey, q Q, bytes int, spans *span.Recorder,
) (v *convoy[Q, A], seat int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.roads[key]
	if r == nil {
		if c.roads == nil {
			c.roads = map[convoyKey]*road[Q, A]{}
		}
		who, _ := dc.PrincipalOf(ctx)
		who.PID, who.Command = 0, ""
		c.roads[key] = &road[Q, A]{who: who}
		return nil, 0
	}
	if n := len(r.waiting); n > 0 && len(r.waiting[n-1].questions) < dc.MaxConvoy && r.waiting[n-1].bytes+bytes <= dc.MaxBatchBytes {
		v = r.waiting[n-1]
	} else {
		v = &convoy[Q, A]{late: make(chan struct{}), done: make(chan struct{})}
		v.trace = span.Context{Trace: span.NewID()}
		v.timer = time.AfterFunc(convoyLate, func() { close(v.late) })
		r.waiting = append(r.waiting, v)
	}
	if spans != nil { // the call is recorded if any of its callers is
		v.trace.Recorder = spans
	}
	v.questions, v.bytes, v.aboard = append(v.questions, q), v.bytes+bytes, v.aboard+1
	return v, len(v.questions) - 1
}

// leave takes a question out of the attempts to come: a put must not be sent when its caller has long gone on to the next. Its seat stays, so that answers
// fit whichever attempt was applied.
//
// The last to leave makes way for the next convoy. By then those before it who ask again at once are aboard that, and have not missed it by a moment.
func (c *convoys[Q, A]) leave(key convoyKey, v *convoy[Q, A], seat int) {
	c.mu.Lock()
	var none Q
	v.questions[seat], v.aboard = none, v.aboard-1
	last := v.aboard == 0 && v.stop != nil
	c.mu.Unlock()
	if last {
		v.stop()
		c.next(key)
	}
}

// next sends a convoy in the place of a call that has ended, if one waits. Its goroutine ends when it has the answers, or nobody is aboard any more.
func (c *convoys[Q, A]) next(key convoyKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.roads[key]
	for len(r.waiting) > 0 {
		v := r.waiting[0]
		if r.waiting = slices.Delete(r.waiting, 0, 1); v.aboard > 0 {
			var ctx context.Context
			ctx, v.stop = context.WithCancel(dc.WithPrincipal(context.Background(), r.who))
			go c.drive(span.With(ctx, v.trace), key, v)
			return
		}
	}
	delete(c.roads, key)
}

func (c *convoys[Q, A]) drive(ctx context.Context, key convoyKey, v *convoy[Q, A]) {
	defer v.timer.Stop()
	defer close(v.done)
	v.answers, v.err = c.send(ctx, key, func() []Q {
		c.mu.Lock()
		defer c.mu.Unlock()
		return slices.Clone(v.questions)
	})
}

// A novelty follows the attempts at a convoy of changes that a leader may not know of, or may not allow yet. Its callers then go alone; but they
// must not if an earlier attempt, at another leader, may have been applied. It is tried until a leader allows it, then:
// so it must only be sent when this node knows that all are upgraded, which the leader is about to hear.
type novelty struct{ unsure bool }

// ended gives what an attempt's error is to count as.
func (n *novelty) ended(err error) error {
	switch err = rpc.FromStatus(err); {
	case err == nil, errors.Is(err, dc.NotLeader):
	case !errors.Is(err, dc.Unsupported):
		n.unsure = true
	case n.unsure:
		return dc.Errorf(dc.Unavailable, "", "", "%v", err)
	}
	return err
}

package client

import (
	"context"
	"runtime"
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// Most of what a get or a put costs is its way: the call, the confirmation of the leader, the entry of the log, the stored answer. So a node has only
// a few calls of a kind under way to a group, and what comes meanwhile travels together in the next. One caller waits for nobody; many share the cost.
const (
	convoysUnderWay = 2
	// convoyPutBytes is the largest put that travels with others.
	convoyPutBytes = 32 * dc.KiB
)

// A convoyKey is what those that travel together have in common.
type convoyKey struct {
	table    uint64
	group    dc.GroupID
	uid, gid uint32
	job      string
	values   bool // of gets
}

func convoyKeyOf(ctx context.Context, t Descriptor, g dc.GroupID) convoyKey {
	p, _ := dc.PrincipalOf(ctx)
	return convoyKey{table: t.ID, group: g, uid: p.UID, gid: p.GID, job: p.Job}
}

// convoys gathers questions Q, which have answers A.
type convoys[Q, A any] struct {
	// send asks many at once. An answer that is nil or missing means that nothing was done about that question, which must be asked alone.
	send    func(ctx context.Context, key convoyKey, all []Q) ([]*A, error)
	changes bool

	mu    sync.Mutex
	roads map[convoyKey]*road[Q, A]
}

type road[Q, A any] struct {
	underWay int
	waiting  []*convoy[Q, A] // only the last has room
}

type convoy[Q, A any] struct {
	questions []Q
	bytes     int
	done      chan struct{} // closed when the rest is set
	answers   []*A
	err       error
}

// ask gets a question answered, with others if calls are under way, else by alone. A caller whose ctx ends leaves; its question is still asked.
func (c *convoys[Q, A]) ask(ctx context.Context, cl *Client, key convoyKey, q Q, bytes int, alone func() (*A, error)) (*A, error) {
	v, seat := c.board(key, q, bytes)
	if v == nil {
		defer func() {
			if next := c.next(key); next != nil {
				go c.drive(key, next) // each of its calls has a deadline
			}
		}()
		return alone()
	}
	select {
	case <-v.done:
	case <-ctx.Done():
		return nil, cl.gaveUp(ctx, key.group, c.changes, nil, ctx.Err())
	}
	if v.err != nil {
		return nil, v.err
	}
	if seat < len(v.answers) && v.answers[seat] != nil {
		return v.answers[seat], nil
	}
	return alone()
}

// board gives no convoy if the road is free.
func (c *convoys[Q, A]) board(key convoyKey, q Q, bytes int) (v *convoy[Q, A], seat int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.roads[key]
	if r == nil {
		r = &road[Q, A]{}
		c.roads[key] = r
	}
	if r.underWay < convoysUnderWay {
		r.underWay++
		return nil, 0
	}
	if n := len(r.waiting); n > 0 && len(r.waiting[n-1].questions) < dc.MaxKVBatch && r.waiting[n-1].bytes+bytes <= dc.MaxBatchBytes {
		v = r.waiting[n-1]
	} else {
		v = &convoy[Q, A]{done: make(chan struct{})}
		r.waiting = append(r.waiting, v)
	}
	v.questions, v.bytes = append(v.questions, q), v.bytes+bytes
	return v, len(v.questions) - 1
}

// next gives the convoy that takes the place of a call that has ended, if one waits.
func (c *convoys[Q, A]) next(key convoyKey) *convoy[Q, A] {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.roads[key]
	if len(r.waiting) == 0 {
		if r.underWay--; r.underWay == 0 {
			delete(c.roads, key)
		}
		return nil
	}
	v := r.waiting[0]
	r.waiting = slices.Delete(r.waiting, 0, 1)
	return v
}

func (c *convoys[Q, A]) drive(key convoyKey, v *convoy[Q, A]) {
	ctx := dc.WithPrincipal(context.Background(), dc.Principal{UID: key.uid, GID: key.gid, Job: key.job})
	for ; v != nil; v = c.next(key) {
		v.answers, v.err = c.send(ctx, key, v.questions)
		if v.err != nil && dc.KindOf(v.err) == dc.Unavailable {
			c.turnBack(key, v.err)
		}
		close(v.done)
		runtime.Gosched() // those who have their answer mostly ask again at once
	}
}

// turnBack ends the convoys that wait for a group which has not answered in time. Most of their callers have left; sent one after the other they would
// pile up, and change rows long after anybody has asked for it.
func (c *convoys[Q, A]) turnBack(key convoyKey, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.roads[key]
	for _, v := range r.waiting {
		v.err = err
		close(v.done)
	}
	r.waiting = nil
}

func (k *KV) sendGets(ctx context.Context, key convoyKey, keys [][]byte) ([]*dcpb.KVGetReply, error) {
	reply, err := kvCall(ctx, k.c.Query, key.group, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*dcpb.KVGetsReply, error) {
		return c.Gets(ctx, &dcpb.KVGetsRequest{Header: h, Table: key.table, Keys: keys, Values: key.values})
	})
	for i, r := range reply.GetRows() {
		if r.Row == nil && !r.Absent {
			reply.Rows[i] = nil
		}
	}
	return reply.GetRows(), err
}

func (k *KV) sendPuts(ctx context.Context, key convoyKey, puts []*command.KVPut) ([]*KVRow, error) {
	res, err := kvCall(ctx, k.c.Mutate, key.group, func(ctx context.Context, c dcpb.KVClient, h *dcpb.Header) (*command.KVResult, error) {
		return c.Puts(ctx, &dcpb.KVPutsRequest{Header: h, Puts: &command.KVPuts{Table: key.table, Puts: puts}})
	})
	rows := make([]*KVRow, len(res.GetRows()))
	for i, r := range res.GetRows() {
		if r.Revision != 0 {
			rows[i] = new(kvRow(r))
		}
	}
	return rows, err
}

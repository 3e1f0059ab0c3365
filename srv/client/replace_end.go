package client

import (
	"context"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// endDelay is how long the end of a replacement waits for a lookup to travel with.
const endDelay = time.Millisecond

// EndLazily lets the end of r wait a millisecond for another request to its group, and saves a call if one comes.
func (r *Replacement) EndLazily() {
	if r != nil {
		r.lazy.Store(true)
	}
}

// pendingEnds are the ends of replacements that wait to be sent. The zero value is ready for use.
type pendingEnds struct {
	mu      sync.Mutex
	batches map[dc.GroupID]*endBatch
}

type endBatch struct {
	ends    []*dcpb.ReplacementEnd
	arrived chan bool // gets one value from the request that has taken the batch
}

// endReplacement has the leader of g told that r has ended. send makes a call for that, with the ends of others. The
// first caller of a batch is responsible for it, and the others return at once.
func (c *Client) endReplacement(
	ctx context.Context, g dc.GroupID, table uint64, key string, r *Replacement,
	send func(others []*dcpb.ReplacementEnd) error,
) error {
	if r == nil || !r.lazy.Load() {
		return send(nil)
	}
	b, first := c.ends.add(g, &dcpb.ReplacementEnd{Table: table, Key: []byte(key), Replacement: r.id})
	if b == nil {
		return send(nil)
	}
	if !first {
		return nil
	}
	timer := time.AfterFunc(endDelay, func() { c.ends.take(g, b).sent(dc.Unavailable) })
	select {
	case arrived := <-b.arrived:
		if timer.Stop(); arrived {
			return nil
		}
		return send(b.ends[1:])
	case <-ctx.Done():
		return ctx.Err()
	}
}

// add returns nil if the batch is full.
func (p *pendingEnds) add(g dc.GroupID, end *dcpb.ReplacementEnd) (b *endBatch, first bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.batches == nil {
		p.batches = map[dc.GroupID]*endBatch{}
	}
	if b = p.batches[g]; b == nil {
		b = &endBatch{arrived: make(chan bool, 1)}
		p.batches[g] = b
	}
	if len(b.ends) == dc.MaxConvoy {
		return nil, false
	}
	b.ends = append(b.ends, end)
	return b, len(b.ends) == 1
}

// take removes the batch of a group, or returns nil. If only is not nil it takes no other batch than that.
func (p *pendingEnds) take(g dc.GroupID, only *endBatch) *endBatch {
	p.mu.Lock()
	defer p.mu.Unlock()
	b := p.batches[g]
	if only != nil && b != only {
		return nil
	}
	delete(p.batches, g)
	return b
}

func (b *endBatch) list() []*dcpb.ReplacementEnd {
	if b == nil {
		return nil
	}
	return b.ends
}

// sent is told the outcome of the read that b has travelled with.
func (b *endBatch) sent(err error) {
	if b != nil {
		b.arrived <- err == nil || dc.KindOf(rpc.FromStatus(err)) == dc.NotFound
	}
}

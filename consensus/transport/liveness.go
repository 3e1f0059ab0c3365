package transport

import (
	"context"
	"time"

	"missingos/srv/dc"
)

// Refuses tells whether a call to the node that began after since has failed at once. Its process has then ended, since
// the calls to one that is paused or slow wait. Otherwise it begins such a call, unless one is under way. It does not
// block.
func (l *Lane) Refuses(n dc.NodeID, since time.Time) bool {
	b := l.t.beats(n)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.refused.After(since) {
		return true
	}
	if !b.probing && l.ctx.Err() == nil {
		b.probing = true
		l.t.sending.Go(func() { b.probe(l.ctx) })
	}
	return false
}

// probe sends a message with the heartbeats of no group.
func (b *beats) probe(ctx context.Context) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
	defer cancel()
	c, err := b.t.client(b.peer)
	if err == nil {
		_, err = c.Beat(ctx, &BeatRequest{From: uint64(b.t.cfg.Node)})
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.probing = false
	if err != nil && ctx.Err() == nil && time.Since(began) < b.t.cfg.Pulse {
		b.refused = began
	}
}

// SetBackoff doubles the timeouts of the group's votes and heartbeats so many times.
func (l *Lane) SetBackoff(doublings int) { l.doublings.Store(int32(doublings)) }

func (l *Lane) backedOff(timeout time.Duration) time.Duration { return timeout << l.doublings.Load() }

// sawElecting notes that n has no leader: it has asked for a vote, or has compared its log for one.
func (l *Lane) sawElecting(n dc.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.electing == nil {
		l.electing = map[dc.NodeID]time.Time{}
	}
	l.electing[n] = time.Now()
}

// Electing tells whether the voters that have taken part in an election after since are a majority with this replica.
func (l *Lane) Electing(since time.Time) bool {
	voters := l.replica.Voters()
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := 0
	for _, v := range voters {
		if v == l.t.cfg.Node || l.electing[v].After(since) {
			seen++
		}
	}
	return seen > len(voters)/2
}

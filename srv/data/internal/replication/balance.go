package replication

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Balance begins when the fullest node's store is this much fuller than the emptiest's, as parts of what each can hold, and ends when it is half as much: a
// difference that is nothing to a user moves nothing.
const (
	balanceBegin = 0.10
	balanceEnd   = 0.05
	// balanceMost is how many bytes are queued at a time: then the stores are looked at anew.
	balanceMost = 256 * dc.MiB
	// balancePages is how many pages are searched in one go.
	balancePages = 16
	// countForBalance is how old the count of what nodes hold may be when balancing begins.
	countForBalance = 2 * time.Minute
)

// balance queues blocks of the fullest node for the emptiest. It goes by what the rows say, kept up to date move by move: what the stores say lags behind, and less
// than that would have moved. It tells whether there is something to do.
func (c *Manager) balance(ctx context.Context) bool {
	c.mu.Lock()
	full, empty, mean, ok := c.extremes()
	spread, began := c.share(full)-c.share(empty), c.balancing.Load()
	if !ok || spread < balanceEnd || !began && spread < balanceBegin || c.cfg.Allowed() != nil {
		c.mu.Unlock()
		c.balancing.Store(false)
		return false
	}
	if !began && time.Since(c.status.counted) > countForBalance {
		c.dueAfterLocked(0)
		resting := time.Now().Before(c.restUntil)
		c.mu.Unlock()
		return !resting
	}
	// What brings one of the two to the mean of all, at most: nothing moves that would have to move back.
	part := min(c.share(full)-mean, mean-c.share(empty))
	capacity := min(c.nodes[full].Used+c.nodes[full].Free, c.nodes[empty].Used+c.nodes[empty].Free)
	room := int64(part * float64(capacity) / c.parts())
	c.mu.Unlock()
	if !began {
		c.log.Info("blocks move from the fullest node to the emptiest", "from", full.String(), "to", empty.String())
	}
	c.balancing.Store(true)
	queued, err := c.queueShifts(ctx, full, empty, min(room, balanceMost))
	if err != nil || queued == 0 && c.balanceAt.IsZero() { // nothing fits in the whole of them: another time
		c.balancing.Store(false)
		return false
	}
	return queued == 0 // otherwise it goes on when they have moved
}

// queueShifts queues blocks of up to left bytes in all to move from one node to another, and tells how many.
func (c *Manager) queueShifts(ctx context.Context, from, to dc.NodeID, left int64) (queued int, err error) {
	for range balancePages {
		ids, _ := c.index.list(from, c.balanceAt, scanPage)
		var page []held
		if len(ids) > 0 {
			c.balanceAt = ids[len(ids)-1]
			if page, err = c.inspect(ctx, c.view.Load().members, ids); err != nil {
				return queued, err
			}
		}
		c.mu.Lock()
		for _, h := range page {
			h.shiftFrom, h.shiftTo = from, to
			// A block more than that would only change places.
			if t, ok := c.planNow(h); ok && left >= int64(t.bytes) && c.entries[h.Block] == nil {
				left -= int64(t.bytes)
				queued++
				c.pushLocked(&entry{held: h, class: classBalance}, t)
			}
		}
		c.mu.Unlock()
		if len(ids) < scanPage {
			c.balanceAt = file.BlockID{}
			break
		}
		if left <= 0 {
			break
		}
	}
	return queued, nil
}

// share is how much of what a node can hold is taken by blocks that it should hold, from 0 to 1. c.mu must be held.
func (c *Manager) share(n dc.NodeID) float64 {
	s := c.nodes[n]
	if s == nil || s.Used+s.Free <= 0 {
		return 1
	}
	return float64(c.holds[n]) * c.parts() / float64(s.Used+s.Free)
}

func (c *Manager) parts() float64 { return float64(max(c.groups.Load(), 1)) }

// extremes finds the fullest and the emptiest node of those that are open, and the mean share of all.
func (c *Manager) extremes() (full, empty dc.NodeID, mean float64, ok bool) {
	n := 0
	for id, m := range c.members {
		if s := c.nodes[id]; !m.open() || s == nil || !s.known {
			continue
		}
		n++
		mean += c.share(id)
		if full == 0 || c.share(id) > c.share(full) {
			full = id
		}
		if empty == 0 || c.share(id) < c.share(empty) {
			empty = id
		}
	}
	return full, empty, mean / float64(max(n, 1)), full != 0 && full != empty
}

// shift plans the move of a whole block's copy from one node to another, if that makes nothing worse.
func (c *Manager) shift(h held, from, to dc.NodeID) (task, bool) {
	i := slices.Index(h.Nodes, from)
	if i < 0 || slices.Contains(h.Nodes, to) || len(h.up) != len(h.Nodes) || !c.accepts(h, to, time.Now()) {
		return task{}, false
	}
	rest := drop(h.Nodes, from)
	zf, rf := c.shared(from, rest)
	zt, rt := c.shared(to, rest)
	if zt > zf || zt == zf && rt > rf {
		return task{}, false
	}
	t := task{block: h.Block, bytes: h.Bytes, class: classBalance, copies: len(h.Nodes), target: to, from: h.up, was: h.Nodes, now: slices.Clone(h.Nodes)}
	t.now[i], t.layout = to, h.Layout
	return t, true
}

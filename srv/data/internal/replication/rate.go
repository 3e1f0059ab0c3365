package replication

import (
	"cmp"
	"time"

	"missingos/srv/data/internal/pace"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/rate"
)

// Each node has one rate for all data groups. Their leaders tell meta whether they are copying, as a weight, and each
// takes the part of every node's rate that its weight is of the sum.
const (
	moveWeight   = 1 // drains, coding and balancing
	repairWeight = 8
	// weightKnownAfter is how long it takes until the sum has this group's weight, and the others have heard the sum.
	weightKnownAfter = 6 * time.Second
	// minNodeBatches may be under way from one node, and to one node. A fast node has as many as it copies in a second.
	minNodeBatches = 4
)

// A budget limits what one node sends, or receives, for one group.
type budget struct {
	bucket  rate.Bucket
	batches int // under way
}

func (b *budget) hasSlot(perSecond int64) bool {
	return b.batches < max(minNodeBatches, int(perSecond/file.MaxFetchBytes))
}

func (b *budget) ready(now time.Time, perSecond int64) bool {
	return b.hasSlot(perSecond) && b.bucket.Debt(now) == 0
}

func (b *budget) spend(now time.Time, bytes int, perSecond int64) {
	b.bucket.Charge(now, int64(bytes), perSecond, 2*dispatchEvery)
}

// A claim is this group's part of the nodes' rates.
type claim struct {
	weight   int
	since    time.Time // it has had that weight
	neededAt time.Time // when it last had work of that weight
	total    int       // of all groups; 0 while that is not known
}

// update keeps a weight through short pauses, as between two rounds of balancing.
func (w *claim) update(now time.Time, needed, total int) {
	if needed >= w.weight || now.Sub(w.neededAt) > weightKnownAfter {
		if needed > w.weight {
			w.since = now
		}
		w.weight, w.neededAt = needed, now
	}
	w.total = 0
	if w.weight > 0 && total >= w.weight && now.Sub(w.since) >= weightKnownAfter {
		w.total = total
	}
}

// part is an equal one for each of the groups, unless the weights are known.
func (w *claim) part(whole int64, groups uint32) int64 {
	if w.total > 0 {
		return max(whole*int64(w.weight)/int64(w.total), 1)
	}
	return max(whole/int64(max(groups, 1)), 1)
}

func (c *Manager) updateClaimLocked() {
	needed := 0
	for class, q := range c.queue {
		if q.blocks+q.running > 0 && class < classDrain {
			needed = repairWeight
		} else if q.blocks+q.running > 0 {
			needed = max(needed, moveWeight)
		}
	}
	c.claim.update(time.Now(), needed, c.cfg.TotalWeight())
}

// Weight is this group's claim to the nodes' rates.
func (c *Manager) Weight() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.claim.weight
}

// wholeRate is what a node may send, and receive, in a second; less than 0 is no limit. c.mu must be held.
func (c *Manager) wholeRate(n dc.NodeID) int64 {
	var offered int64
	if s := c.nodes[n]; s != nil {
		offered = s.rate
	}
	return cmp.Or(c.cfg.Rate, offered, pace.DiskRate)
}

// nodeRate is this group's part of that; 0 is no limit. c.mu must be held.
func (c *Manager) nodeRate(n dc.NodeID) int64 {
	if c.cfg.Rate < 0 {
		return 0
	}
	return c.claim.part(c.wholeRate(n), c.groups.Load())
}

// mayReceive tells whether a copy to a node can start now. c.mu must be held.
func (c *Manager) mayReceive(n dc.NodeID, now time.Time) bool {
	return c.nodes[n].receive.ready(now, c.nodeRate(n))
}

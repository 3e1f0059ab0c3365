package replication

import (
	"cmp"
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// Balance begins when the fullest node's store is this much fuller than the emptiest's, as parts of what each can hold, and ends when it is half as much: a
// difference that is nothing to a user moves nothing.
const (
	balanceBegin = 0.10
	balanceEnd   = 0.05
	// A round queues what a node receives in balanceSeconds, or balanceLeast bytes. Then the stores are looked at again.
	balanceSeconds = 30
	balanceLeast   = 256 * dc.MiB
	// balanceNodes is how many nodes give blocks in a round, and how many take them.
	balanceNodes = 128
	// balancePages is how many pages of a node's blocks are searched in a round.
	balancePages = 16
	// countForBalance is how old the count of what nodes hold may be when balancing begins.
	countForBalance = 2 * time.Minute
)

// A quota is what a node may give or take in a round. It brings the node to the mean at most, so nothing moves that
// would have to move back.
type quota struct {
	node  dc.NodeID
	share float64
	bytes int64
}

// A cursor goes through a node's blocks again and again, until it has found nothing to move in a whole pass.
type cursor struct {
	after            file.BlockID
	found, exhausted bool
}

// A balancer is what one round leaves for the next.
type balancer struct {
	cursors map[dc.NodeID]*cursor
	unfit   map[dc.NodeID]bool // emptier nodes for which no block was found, as when their zone has a copy of each
	unfitAt time.Time
	unfitIn *memberView
	// minDone is what the count of copies has reached if the last round has moved anything.
	minDone uint64
}

// begin starts a run. The search for blocks is long, so unfit nodes are tried again only hourly, or with other members.
func (b *balancer) begin(members *memberView) {
	if b.unfitIn != members || time.Since(b.unfitAt) > roundEvery {
		b.unfit, b.unfitIn = map[dc.NodeID]bool{}, members
	}
	b.minDone = 0
	b.reopen()
}

// reopen has exhausted cursors go on, and tells whether there were any.
func (b *balancer) reopen() (some bool) {
	for _, at := range b.cursors {
		some, at.exhausted = some || at.exhausted, false
		at.found = !at.after.IsZero() // the rest of this pass proves nothing
	}
	return some
}

// balance queues blocks of the fuller nodes for the emptier ones. It goes by what the rows say, kept up to date move by
// move, because what the stores say lags behind. It tells whether to call it again at once.
func (c *Manager) balance(ctx context.Context) bool {
	b, began := &c.balancer, c.balancing.Load()
	if !began {
		b.begin(c.view.Load())
	}
	c.mu.Lock()
	givers, takers, spread := c.quotas()
	if spread < balanceEnd && b.reopen() { // other nodes may be able to take what these could not
		for _, q := range takers {
			b.unfit[q.node], b.unfitAt = true, time.Now()
		}
		givers, takers, spread = c.quotas()
	}
	done := c.status.done
	if spread < balanceEnd || !began && spread < balanceBegin || done < b.minDone || c.cfg.Allowed() != nil {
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
	c.mu.Unlock()
	if !began {
		c.log.Info("blocks move from the fullest nodes to the emptiest", "from", len(givers), "to", len(takers))
	}
	c.balancing.Store(true)
	moves, err := c.chooseMoves(ctx, givers, takers)
	if err == nil && len(moves) == 0 {
		return true
	}
	b.minDone = done + 1
	if err != nil || c.queueMoves(ctx, moves) == 0 {
		c.balancing.Store(false)
	}
	return false // it goes on when they have moved
}

// quotas lists the nodes that give, fullest first, and those that take. They are at least half as far from the mean as
// the farthest on their side. spread is the difference between those two. c.mu must be held.
func (c *Manager) quotas() (givers, takers []quota, spread float64) {
	var all []quota
	var mean float64
	for id, m := range c.members {
		if s := c.nodes[id]; m.open() && s != nil && s.known {
			all, mean = append(all, quota{node: id, share: c.share(id)}), mean+c.share(id)
		}
	}
	mean /= float64(max(len(all), 1))
	c.unbalanced = 0
	for _, q := range all {
		q.bytes = int64((q.share - mean) * float64(c.nodes[q.node].Used+c.nodes[q.node].Free) / c.parts())
		if at := c.balancer.cursors[q.node]; q.bytes > 0 && (at == nil || !at.exhausted) {
			givers = append(givers, q)
		} else if q.bytes < 0 && c.room(q.node, 0) && !c.balancer.unfit[q.node] {
			c.unbalanced -= q.bytes
			q.bytes = min(-q.bytes, max(balanceLeast, balanceSeconds*c.nodeRate(q.node)))
			takers = append(takers, q)
		}
	}
	givers, takers = farthest(givers, mean), farthest(takers, mean)
	if len(givers) == 0 || len(takers) == 0 {
		return givers, takers, 0
	}
	var taken int64
	for _, q := range takers {
		taken += q.bytes
	}
	for i, q := range givers {
		givers[i].bytes = min(q.bytes, taken/int64(len(givers))+dc.MaxBlockBytes)
	}
	return givers, takers, givers[0].share - takers[0].share
}

func farthest(side []quota, mean float64) []quota {
	if len(side) == 0 {
		return nil
	}
	distance := func(q quota) float64 { return max(q.share-mean, mean-q.share) }
	slices.SortFunc(side, func(a, b quota) int { return cmp.Compare(distance(b), distance(a)) })
	least := distance(side[0]) / 2
	return slices.DeleteFunc(side[:min(len(side), balanceNodes)], func(q quota) bool { return distance(q) < least })
}

// chooseMoves picks blocks by their rows, without asking any node.
func (c *Manager) chooseMoves(ctx context.Context, givers, takers []quota) (moves []held, _ error) {
	for _, from := range givers {
		at := cmp.Or(c.balancer.cursors[from.node], &cursor{})
		c.balancer.cursors[from.node] = at
		hasRoom := func(q quota) bool { return q.bytes >= dc.MaxBlockBytes }
		for range balancePages {
			// Once something moves, a small rest of a quota is not worth a search.
			if len(moves) >= maxQueued || len(moves) > 0 && !(hasRoom(from) && slices.ContainsFunc(takers, hasRoom)) {
				break
			}
			ids, _ := c.index.list(from.node, at.after, scanPage)
			if len(ids) == 0 {
				*at = cursor{exhausted: !at.found && len(moves) == 0}
				break
			}
			if !retry.Sleep(ctx, scanBetween) {
				return nil, ctx.Err()
			}
			page, err := c.rows(file.BlockID{}, ids, len(ids))
			if err != nil {
				return nil, err
			}
			at.after = ids[len(ids)-1]
			c.mu.Lock()
			for _, h := range page {
				if to := c.takerOf(h, from, takers); to != nil {
					bytes := int64(recordBytes(entryOn(h.Nodes, from.node), h.Bytes))
					from.bytes, to.bytes = from.bytes-bytes, to.bytes-bytes
					h.shiftFrom, h.shiftTo = from.node, to.node
					moves, at.found = append(moves, h), true
				}
			}
			c.mu.Unlock()
		}
	}
	return moves, nil
}

// takerOf chooses where a block is to move, or returns nil. That is the node with the most to take, unless copysets
// matter: then it is one that forms a copyset with the other holders, or that all groups choose to do so.
func (c *Manager) takerOf(h held, from quota, takers []quota) (best *quota) {
	bytes := int64(recordBytes(entryOn(h.Nodes, from.node), h.Bytes))
	if from.bytes < bytes || anyOn(c.members, h.Nodes, Member.down) {
		return nil
	}
	rest := drop(nodesOf(h.Nodes), from.node)
	thirds, matter := c.thirdsOf(rest)
	score := func(q *quota) uint64 {
		switch {
		case file.Coded(h.Nodes):
			return setOf(rest).affinity(q.node)
		case !matter:
			return uint64(q.bytes)
		case slices.Contains(thirds, q.node):
			return 1<<63 | uint64(q.bytes)
		}
		return pairOf(rest[0], rest[1]).affinity(q.node) >> 1
	}
	for i := range takers {
		if q := &takers[i]; (best == nil || score(q) > score(best)) && c.mayShift(h, from.node, q.node) {
			best = q
		}
	}
	if best == nil || best.bytes < bytes {
		return nil
	}
	return best
}

// queueMoves queues the moves of the blocks whose holders all have them, and tells how many those are.
func (c *Manager) queueMoves(ctx context.Context, moves []held) (queued int) {
	for page := range slices.Chunk(moves, scanPage) {
		asking, cancel := context.WithTimeout(ctx, findTimeout)
		c.ask(asking, c.view.Load().members, page, nil)
		cancel()
		c.mu.Lock()
		for _, h := range page {
			if t, ok := c.planNow(h); ok && c.entries[h.Block] == nil {
				queued++
				c.pushLocked(&entry{held: h, class: classBalance}, t)
			}
		}
		c.mu.Unlock()
	}
	return queued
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

// mayShift tells whether a copy can move from one node to another without spreading the block worse.
func (c *Manager) mayShift(h held, from, to dc.NodeID) bool {
	if entryOn(h.Nodes, from) == 0 || entryOn(h.Nodes, to) != 0 || !c.accepts(h, to, time.Now()) {
		return false
	}
	rest := drop(nodesOf(h.Nodes), from)
	zf, rf := c.shared(from, rest)
	zt, rt := c.shared(to, rest)
	return zt < zf || zt == zf && rt <= rf
}

// shift plans the move of a copy or piece from one node to another, if that makes nothing worse.
func (c *Manager) shift(h held, from, to dc.NodeID) (task, bool) {
	if len(h.up) != len(h.Nodes) || !c.mayShift(h, from, to) {
		return task{}, false
	}
	t := newTask(h, classBalance, len(h.Nodes))
	if file.Coded(h.Nodes) {
		if file.HolderOf(entryOn(h.Nodes, from)).Code == 0 { // a copy beside pieces is about to go
			return t, false
		}
		return movePiece(t, h, entryOn(h.Nodes, from), to)
	}
	t.target, t.now = to, slices.Clone(h.Nodes)
	t.now[slices.Index(h.Nodes, from)] = to
	return t, true
}

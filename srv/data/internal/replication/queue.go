package replication

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

const (
	maxBatches = 256 // under way in one group
	// dispatchEvery is how often waiting copies are checked against the rate. A node keeps unused time for twice as
	// long, so the wait costs it nothing.
	dispatchEvery = 50 * time.Millisecond
)

// An entry is a block that needs work. It holds what was found, not what to do: that is planned when the work starts,
// with the members of that moment.
type entry struct {
	held
	class   int
	running bool
	again   bool // it was found again while running
}

// A lane holds the entries of one class that are to be copied from one node. Source 0 is for those that need no copy.
type lane struct {
	source  dc.NodeID
	entries []*entry // those that c.entries no longer points to are skipped
}

// classQueue holds the waiting entries of one class. Its lanes take turns.
type classQueue struct {
	lanes   map[dc.NodeID]*lane
	turns   []*lane
	blocks  int // waiting
	bytes   int64
	running int
}

// A batch is what one node fetches from one other at a time.
type batch struct {
	source, target dc.NodeID
	tasks          []task
	bytes          int
}

// enqueue queues a block if it needs something that can be done now. c.mu must be held.
func (c *Manager) enqueue(h held) {
	old := c.entries[h.Block]
	if old != nil && old.running {
		leaving := anyOn(c.members, h.Nodes, Member.leaving)
		old.again = old.again || leaving || len(h.bad) > 0 || h.Layout != old.Layout || h.Coding != old.Coding
		return
	}
	if old != nil && slices.ContainsFunc(old.bad, func(n dc.NodeID) bool { return slices.Contains(h.up, n) }) {
		c.retryLaterLocked(h.Block) // h may be older than the finding that the copy is bad
	}
	h.repairOnly = h.repairOnly || old != nil && old.repairOnly
	t, ok := c.planNow(h)
	if !ok && old != nil && old.class == classBalance { // that the block needs nothing does not cancel its move
		if t, ok = c.shift(h, old.shiftFrom, old.shiftTo); ok {
			h.shiftFrom, h.shiftTo = old.shiftFrom, old.shiftTo
		}
	}
	h.awaited = h.awaited || old != nil && old.awaited
	if old != nil && ok && old.class == t.class && old.awaited == h.awaited { // it keeps its place
		old.held = h
		return
	}
	if old != nil {
		c.dequeueLocked(old)
	}
	switch {
	case !ok:
		c.postponeLocked(h)
	case c.queue[t.class].blocks >= maxQueued && !h.awaited:
		c.overflowLocked(h, t.class)
	default:
		c.pushLocked(&entry{held: h, class: t.class}, t)
	}
}

// planNow plans for a block with the members as they are now. c.mu must be held.
func (c *Manager) planNow(h held) (task, bool) {
	if file.Restoring(h.Nodes) { // further copies could take the space of blocks that have none yet
		return task{}, false
	}
	down := func(e dc.NodeID) bool { return !c.members[nodeOf(e)].Up || c.members[nodeOf(e)].Removed }
	if slices.ContainsFunc(h.up, down) {
		h.up = slices.DeleteFunc(slices.Clone(h.up), down)
	}
	if h.shiftTo != 0 {
		return c.shift(h, h.shiftFrom, h.shiftTo)
	}
	if t, ok := c.plan(h); ok {
		return t, true
	}
	return c.planInReserve(h)
}

// postponeLocked has a block that nothing can be done for tried again, if it needs work and the obstacle may pass
// without a scan: no holder has answered, or the nodes that could take it are avoided for now.
func (c *Manager) postponeLocked(h held) {
	if h.deleted || h.shiftTo != 0 || file.Restoring(h.Nodes) {
		return
	}
	keep := keep(c.members, h)
	needy := stripeOf(h, keep).lacking(h, keep) > 0 || anyOn(c.members, keep, Member.leaving) || h.needsConversion()
	sourceless := needy && !readable(selected(h.up, func(x file.Holder) bool { return c.members[x.Node].Up }))
	obstacle := sourceless || len(h.bad) > 0 || time.Now().Before(c.avoidUntil) ||
		c.awaitsRoom(h, time.Now().Add(-retryFirst)) // also if the wait has ended since the block was planned
	if len(h.excluded) > 0 || h.repairOnly || needy && readable(keep) && obstacle {
		c.retryLaterLocked(h.Block)
	}
}

func (c *Manager) pushLocked(e *entry, t task) {
	var source dc.NodeID
	q := &c.queue[e.class]
	if t.target != 0 {
		source = q.shortestLane(t.from)
	}
	if q.lanes == nil {
		q.lanes = map[dc.NodeID]*lane{}
	}
	l := q.lanes[source]
	if l == nil {
		l = &lane{source: source}
		q.lanes[source], q.turns = l, append(q.turns, l)
	}
	at := len(l.entries)
	if e.awaited {
		at = slices.IndexFunc(append(l.entries, &entry{}), func(o *entry) bool { return !o.awaited })
	}
	l.entries = slices.Insert(l.entries, at, e)
	q.blocks, q.bytes = q.blocks+1, q.bytes+int64(e.Bytes)
	c.entries[e.Block] = e
	chans.Wake(c.wakeWorker)
}

// shortestLane chooses the source that has the least waiting, at random among equals.
func (q *classQueue) shortestLane(sources []dc.NodeID) (best dc.NodeID) {
	least, first := 0, rand.IntN(len(sources))
	for i := range sources {
		n, waiting := sources[(first+i)%len(sources)], 0
		if l := q.lanes[n]; l != nil {
			waiting = len(l.entries)
		}
		if best == 0 || waiting < least {
			best, least = n, waiting
		}
	}
	return best
}

func (c *Manager) dequeueLocked(e *entry) {
	q := &c.queue[e.class]
	q.blocks, q.bytes = q.blocks-1, q.bytes-int64(e.Bytes)
	delete(c.entries, e.Block)
	if q.blocks == maxQueued-scanPage {
		chans.Wake(c.wakeFinder)
	}
}

// work starts batches as nodes become ready for them, until ctx ends. No batch waits for another.
func (c *Manager) work(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for ctx.Err() == nil {
		c.mu.Lock()
		batches, waiting := c.dispatchLocked(time.Now())
		if len(c.entries) == 0 {
			chans.Wake(c.wakeScanner)
		}
		c.mu.Unlock()
		for _, b := range batches {
			running.Go(func() { c.do(ctx, b) })
		}
		var later <-chan time.Time
		if waiting {
			later = time.After(dispatchEvery)
		}
		select {
		case <-ctx.Done():
		case <-later:
		case <-c.wakeWorker:
		}
	}
}

// dispatchLocked gives each lane a turn, the most urgent class first, and tells whether entries are left waiting.
// A node that a class waits for is not used for a less urgent one.
func (c *Manager) dispatchLocked(now time.Time) (batches []*batch, waiting bool) {
	reserved := map[dc.NodeID]bool{}
	for class := range c.queue {
		q := &c.queue[class]
		var awaited []dc.NodeID
		paused := class == classCode && now.Before(c.pausedUntil)
		for n := len(q.turns); n > 0 && !paused && c.batches < maxBatches; n-- {
			l := q.turns[0]
			q.turns = q.turns[1:]
			started, target := c.takeLocked(l, now, reserved)
			if batches = append(batches, started...); len(l.entries) == 0 {
				delete(q.lanes, l.source)
				continue
			}
			q.turns, awaited = append(q.turns, l), append(awaited, l.source, target)
		}
		waiting = waiting || len(q.turns) > 0
		if slices.ContainsFunc(c.queue[class+1:], func(q classQueue) bool { return len(q.turns) > 0 }) {
			for _, n := range awaited {
				reserved[n] = n != 0
			}
		}
	}
	return batches, waiting
}

// takeLocked makes batches of the first entries of a lane, together what the rate allows in a second and one block at
// least. If it stops at a busy target, it names that.
func (c *Manager) takeLocked(l *lane, now time.Time, reserved map[dc.NodeID]bool) (batches []*batch, busy dc.NodeID) {
	source, rate := c.nodes[l.source], c.nodeRate(l.source)
	if source != nil && c.members[l.source].Up && (reserved[l.source] || !source.send.ready(now, rate)) {
		return nil, 0
	}
	most, total := file.MaxFetchBytes, 0
	if rate > 0 {
		most = int(min(rate, file.MaxFetchBytes))
	}
	var targets []dc.NodeID
	for range file.MaxFetch {
		if len(l.entries) == 0 {
			return batches, 0
		}
		e := l.entries[0]
		if t, ok := c.replanLocked(e, l.source, targets); ok {
			at := slices.Index(targets, t.target)
			if t.target != 0 && total > 0 && total+t.bytes > most {
				return batches, 0
			}
			if busy := c.chooseSourcesLocked(&t, l.source, now, reserved); busy != 0 {
				return batches, busy
			}
			if at < 0 {
				if t.target != 0 && (reserved[t.target] || !c.mayReceive(t.target, now)) {
					return batches, t.target
				}
				if c.batches == maxBatches || source != nil && !source.send.hasSlot(rate) {
					return batches, 0
				}
				at, targets = len(batches), append(targets, t.target)
				batches = append(batches, c.openBatchLocked(l.source, t.target, now))
			}
			c.startLocked(batches[at], e, t, now)
			total += t.bytes
		}
		l.entries[0], l.entries = nil, l.entries[1:]
	}
	chans.Wake(c.wakeWorker) // the lane may have more that can start
	return batches, 0
}

// replanLocked plans an entry at the head of a lane. If it no longer belongs there, it is queued elsewhere or dropped.
func (c *Manager) replanLocked(e *entry, source dc.NodeID, batched []dc.NodeID) (task, bool) {
	if c.entries[e.Block] != e {
		return task{}, false
	}
	h := e.held
	h.batched = batched
	t, ok := c.planNow(h)
	if ok && t.class == e.class && (t.target == 0 && source == 0 || t.target != 0 && slices.Contains(t.from, source)) {
		return t, true
	}
	c.dequeueLocked(e)
	c.enqueue(e.held)
	return task{}, false
}

func (c *Manager) openBatchLocked(source, target dc.NodeID, now time.Time) *batch {
	if s := &c.status; c.batches == 0 && now.Sub(s.busyAt) > rateOver {
		s.recent, s.recentAt, s.busyFrom = [2]uint64{}, now, now
	}
	c.batches++
	if target != 0 {
		c.nodes[source].send.batches++
		c.nodes[target].receive.batches++
	}
	return &batch{source: source, target: target}
}

func (c *Manager) startLocked(b *batch, e *entry, t task, now time.Time) {
	c.dequeueLocked(e)
	e.running, c.entries[e.Block] = true, e
	c.queue[e.class].running++
	if t.made != nil {
		c.chargeLocked(t, now)
	} else if b.target != 0 {
		t.from = append([]dc.NodeID{b.source}, drop(t.from, b.source)...) // the others only if it fails
		b.bytes += t.bytes
		c.nodes[b.target].coming += int64(t.bytes)
		c.nodes[b.source].send.spend(now, t.bytes, c.nodeRate(b.source))
		c.nodes[b.target].receive.spend(now, t.bytes, c.nodeRate(b.target))
	}
	b.tasks = append(b.tasks, t)
}

// Hurry queues blocks before all others of their class.
func (c *Manager) Hurry(ctx context.Context, ids []file.BlockID) {
	members := c.view.Load().members
	if members == nil {
		return
	}
	page, _ := c.inspect(ctx, members, ids) // the caller asks again
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range page {
		h.awaited = true
		c.enqueue(h)
	}
}

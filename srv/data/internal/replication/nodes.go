package replication

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

const (
	maxAsking      = 64  // nodes that are asked at the same time, for a page of blocks or for their space
	targetsTried   = 16  // usable nodes that are compared for one copy, at most
	targetsVisited = 256 // nodes of a tier that are looked at to find them, at most
)

// A memberView is the members at one moment. It is never changed.
type memberView struct {
	members  map[dc.NodeID]Member // without their stores
	open     int                  // how many may take blocks
	staying  int                  // how many are neither gone nor draining
	absent   []dc.NodeID          // down, dead or removed
	goneAt   time.Time            // when the last one died or was removed
	topology topology
}

// nodeState is what the leader knows of a node's store, and what it has the node do.
type nodeState struct {
	file.Store
	known         bool  // Store is current
	coming        int64 // bytes on the way to it
	rate          int64 // see Member
	send, receive budget
	silentAt      time.Time // when it last let a question time out
	avoidUntil    time.Time // it failed to fetch, and is given no copies until then
}

// watch follows the members until ctx ends. It closes listed when it first knows them.
func (c *Manager) watch(ctx context.Context, listed chan<- struct{}) {
	changes := c.cfg.Members
	if c.cfg.Watch != nil {
		changes = c.cfg.Watch()
	}
	for {
		if err := c.look(ctx, changes); err != nil {
			c.say("cannot list the nodes: " + err.Error())
		} else if listed != nil {
			close(listed)
			listed = nil
		}
		c.mu.Lock()
		c.updateClaimLocked()
		c.noteIdleLocked()
		c.mu.Unlock()
		if !retry.Sleep(ctx, c.cfg.Every) {
			return
		}
	}
}

// look takes in what has changed among the members. Queued work stays: it is planned only when it starts.
func (c *Manager) look(ctx context.Context, changes func(context.Context) ([]Member, error)) error {
	attempt, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	reported, err := changes(attempt)
	if err != nil {
		return err
	}
	if len(reported) == 0 && c.view.Load().members == nil {
		return errors.New("the meta group's leader lists no nodes")
	}
	for _, m := range reported {
		if m.Up && !m.Removed && !m.HasStore {
			c.polled[m.Node] = true
		} else {
			delete(c.polled, m.Node)
		}
	}
	polled := c.pollStores(ctx)

	c.mu.Lock()
	defer c.mu.Unlock()
	var changed []Member
	for _, m := range reported {
		if c.nodes[m.Node] == nil {
			c.nodes[m.Node] = &nodeState{}
		}
		c.nodes[m.Node].rate, m.Rate = m.Rate, 0
		if !c.polled[m.Node] {
			c.setStoreLocked(m.Node, m.Store, m.Up && !m.Removed)
		}
		// A new leader of meta counts a node's silence from the start of its own term.
		m.Dead = m.Dead || c.members[m.Node].Dead && !m.Up
		if m.Store, m.HasStore = (file.Store{}), false; c.members[m.Node] != m {
			changed = append(changed, m)
		}
	}
	for _, m := range polled {
		c.setStoreLocked(m.Node, m.Store, m.HasStore)
	}
	if len(changed) > 0 {
		c.setMembersLocked(changed)
	}
	if c.targets == nil || c.targets.stale {
		c.targets = newTargetList(c.members, c.usableLocked)
	}
	return nil
}

// pollStores asks the nodes whose heartbeats do not report their stores.
func (c *Manager) pollStores(ctx context.Context) []Member {
	answers := make([]Member, len(c.polled))
	var all errgroup.Group
	all.SetLimit(maxAsking)
	for i, n := range slices.Collect(maps.Keys(c.polled)) {
		all.Go(func() error {
			store, err := c.cfg.Stores.StoreSpace(ctx, n)
			answers[i] = Member{Node: n, Store: store, HasStore: err == nil}
			return nil
		})
	}
	_ = all.Wait()
	return answers
}

func (c *Manager) setStoreLocked(n dc.NodeID, store file.Store, known bool) {
	was, hadRoom := c.usableLocked(n), c.nodes[n].firstWithRoom()
	c.nodes[n].Store, c.nodes[n].known = store, known
	if now := c.nodes[n].firstWithRoom(); now != hadRoom {
		c.targets = nil
		if hadRoom == 0 || now == file.RepairReserve {
			c.dueAfterLocked(0)
		}
	}
	if now := c.usableLocked(n); now != was {
		c.targets = nil
		if now { // blocks may have been waiting for a node with room
			c.dueAfterLocked(0)
		}
	}
}

// usableLocked tells whether a node is known to have room for any block, apart from what is on the way to it. It
// agrees with [Manager.room], so a node that has been too full for a block makes a scan due when it has room again.
func (c *Manager) usableLocked(n dc.NodeID) bool {
	s := c.nodes[n]
	return s.known && s.Free > fullBelowBytes
}

func (c *Manager) setMembersLocked(changed []Member) {
	v := &memberView{members: make(map[dc.NodeID]Member, max(len(c.members), len(changed)))}
	maps.Copy(v.members, c.members)
	v.goneAt = c.view.Load().goneAt
	for _, m := range changed {
		if m.gone() && !v.members[m.Node].gone() {
			v.goneAt = time.Now()
		}
		v.members[m.Node] = m
	}
	for _, m := range v.members {
		if m.open() {
			v.open++
		}
		if !m.leaving() {
			v.staying++
		}
		if m.gone() || !m.Up {
			v.absent = append(v.absent, m.Node)
		}
	}
	v.topology = newTopology(maps.Values(v.members))
	before := c.members
	c.members, c.targets = v.members, nil
	c.view.Store(v) // before the walks start, so that hear notes what they will not meet
	for _, m := range changed {
		was := before[m.Node]
		if m.gone() != was.gone() || m.Drain != was.Drain || m.Removed != was.Removed {
			c.startWalksLocked(m)
		}
		if m.Up && !was.Up {
			c.nodes[m.Node].silentAt, c.nodes[m.Node].avoidUntil = time.Time{}, time.Time{}
		}
	}
	c.retry = retryFirst
	if soon := time.Now().Add(retryFirst); c.retryAt.After(soon) {
		c.retryAt = soon
	}
	c.dueAfterLocked(0)
	chans.Wake(c.wakeFinder)
}

// A targetList holds the nodes that may take copies. Those of a zone are adjacent, and within it those of a rack, so
// the nodes that share equally much with a block's other holders form a few ranges.
type targetList struct {
	nodes []dc.NodeID
	zones map[string]nodeRange
	racks map[[2]string]nodeRange
	stale bool // copies have filled one of the nodes

	withReserve *targetList // see targetsOf
}

type nodeRange struct{ from, to int }

func newTargetList(members map[dc.NodeID]Member, usable func(dc.NodeID) bool) *targetList {
	zones := map[string]map[string][]dc.NodeID{}
	for id, m := range members {
		if !m.open() || !usable(id) {
			continue
		}
		if zones[m.Zone] == nil {
			zones[m.Zone] = map[string][]dc.NodeID{}
		}
		zones[m.Zone][m.Rack] = append(zones[m.Zone][m.Rack], id)
	}
	l := &targetList{zones: map[string]nodeRange{}, racks: map[[2]string]nodeRange{}}
	for zone, racks := range zones {
		from := len(l.nodes)
		for rack, nodes := range racks {
			l.racks[[2]string{zone, rack}] = nodeRange{len(l.nodes), len(l.nodes) + len(nodes)}
			l.nodes = append(l.nodes, nodes...)
		}
		l.zones[zone] = nodeRange{from, len(l.nodes)}
	}
	return l
}

// A tier is the targets that share a zone, and a rack, with equally many of a block's other holders.
type tier struct {
	zones, racks int
	ranges       []nodeRange
	size         int
}

// tiers divides the targets by what they share with others, least first.
func (l *targetList) tiers(members map[dc.NodeID]Member, others []dc.NodeID) []tier {
	cuts := []int{0, len(l.nodes)}
	var zones, racks []nodeRange
	for _, n := range others {
		m := members[n]
		zone, rack := l.zones[m.Zone], l.racks[[2]string{m.Zone, m.Rack}]
		zones, racks = append(zones, zone), append(racks, rack)
		cuts = append(cuts, zone.from, zone.to, rack.from, rack.to)
	}
	slices.Sort(cuts)
	cuts = slices.Compact(cuts)
	var tiers []tier
	for i, from := range cuts[:len(cuts)-1] {
		z, r := containing(zones, from), containing(racks, from)
		at := slices.IndexFunc(tiers, func(t tier) bool { return t.zones == z && t.racks == r })
		if at < 0 {
			at, tiers = len(tiers), append(tiers, tier{zones: z, racks: r})
		}
		tiers[at].ranges = append(tiers[at].ranges, nodeRange{from, cuts[i+1]})
		tiers[at].size += cuts[i+1] - from
	}
	slices.SortFunc(tiers, func(a, b tier) int { return cmp.Or(a.zones-b.zones, a.racks-b.racks) })
	return tiers
}

func containing(ranges []nodeRange, at int) (n int) {
	for _, r := range ranges {
		if r.from <= at && at < r.to {
			n++
		}
	}
	return n
}

// node gives the i-th node of a tier.
func (l *targetList) node(t tier, i int) dc.NodeID {
	for _, r := range t.ranges {
		if i < r.to-r.from {
			return l.nodes[r.from+i]
		}
		i -= r.to - r.from
	}
	panic("data: index outside the tier")
}

// target chooses a node to hold a block beside others, none of except. It takes the nodes with room that share least
// with the others. Of those it prefers one that forms a copyset with them already, then one that the block can join a
// batch for, then the emptier of two that are not busy. Its cost does not grow with the number of nodes. c.mu must be
// held.
func (c *Manager) target(h held, others, except []dc.NodeID) (dc.NodeID, bool) {
	now := time.Now()
	fits := func(n dc.NodeID) bool {
		return !slices.Contains(except, n) && c.accepts(h, n, now)
	}
	if len(h.excluded) >= maxExcluded { // their whole rack or zone may be unable to fetch it
		others = slices.Concat(others, h.excluded)
	}
	thirds, _ := c.thirdsOf(others)
	targets := c.targetsOf(h)
	for _, t := range targets.tiers(c.members, others) {
		unfit := func(n dc.NodeID) bool {
			zones, racks := c.shared(n, others)
			return zones != t.zones || racks != t.racks || !fits(n)
		}
		known := slices.DeleteFunc(slices.Clone(thirds), unfit)
		if len(known) > 1 && len(h.bad) > 0 { // that node has enough to do with the blocks that only it can take
			known = drop(known, h.bad[0])
		}
		for _, n := range h.batched {
			if slices.Contains(known, n) || len(known) == 0 && !unfit(n) {
				return n, true
			}
		}
		if len(known) > 0 {
			return c.pick(len(known), func(i int) dc.NodeID { return known[i] }, fits, now), true
		}
		if n := c.pick(t.size, func(i int) dc.NodeID { return targets.node(t, i) }, fits, now); n != 0 {
			return n, true
		}
		if t.size > targetsVisited { // one of the rest may have room
			c.dueAfterLocked(retryFirst)
		}
	}
	return 0, false
}

// pick looks at some of count nodes that fit. It gives the emptier of two that are not busy, or else any, or else 0.
func (c *Manager) pick(count int, node func(int) dc.NodeID, fits func(dc.NodeID) bool, now time.Time) dc.NodeID {
	var idle, busy dc.NodeID
	for i, first, tried := 0, rand.IntN(count), 0; i < min(count, targetsVisited) && tried < targetsTried; i++ {
		n := node((first + i) % count)
		if !fits(n) {
			continue
		}
		switch tried++; {
		case !c.mayReceive(n, now):
			busy = cmp.Or(busy, n)
		case idle == 0:
			idle = n
		case c.use(n) < c.use(idle):
			return n
		default:
			return idle
		}
	}
	return cmp.Or(idle, busy)
}

// accepts tells whether a node can be given a copy of a block. c.mu must be held.
func (c *Manager) accepts(h held, n dc.NodeID, now time.Time) bool {
	free := c.nodes[n].freeWith(h.reserve)
	room := c.room(n, h.Bytes) || free > 0 && free-c.nodes[n].coming > int64(h.Bytes)
	return c.members[n].open() && room && !slices.Contains(h.excluded, n) &&
		!now.Before(c.nodes[n].avoidUntil)
}

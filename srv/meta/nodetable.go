package meta

import (
	"container/list"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

const (
	// A store's space is published at once when its used or free bytes have moved by one part in storePrecision.
	storePrecision = 128
	// Smaller moves wait for storeDelayPerNode times the number of nodes, so that the whole cluster publishes at most
	// 200 of them a second and a small cluster has exact figures.
	storeDelayPerNode = 5 * time.Millisecond
	// maxPartialNodes is how many changed nodes a heartbeat's reply names. After more, it has the whole lists.
	maxPartialNodes = 1024
	// maxListedPerSecond bounds the nodes that all replies to heartbeats name together. When thousands fail or return at
	// once, telling everybody must not make the leader so slow that more count as down.
	maxListedPerSecond = 2_000_000
)

// A nodeTable holds what the leader tells others about each node, ordered by the time of the last change, so that a
// caller pays only for what is new to it. The term's mu guards it.
type nodeTable struct {
	epoch uint64
	byID  map[dc.NodeID]*tableNode

	states changeLog // any change, for NodeChanges
	usable changeLog // changes of down and full, for the replies to heartbeats

	down, full nodeSet

	listed      int // nodes named in replies to heartbeats
	listedSince time.Time
}

type tableNode struct {
	node      viewNode
	store     *dcpb.MetaStore // as published
	published time.Time       // when store was
}

func newNodeTable() *nodeTable {
	return &nodeTable{epoch: rand.Uint64() | 1, byID: map[dc.NodeID]*tableNode{}}
}

// observe takes a node as the controller sees it. One that a new leader has not heard yet is neither up nor down.
func (t *nodeTable) observe(n viewNode, down bool) {
	e := t.byID[n.id]
	if e == nil {
		e = &tableNode{}
		t.byID[n.id] = e
	}
	if e.node != n {
		e.node = n
		t.states.touch(n.id)
	}
	downChanged := t.down.set(n.id, down && !n.removed)
	fullChanged := t.full.set(n.id, n.full && n.up && n.member())
	if downChanged || fullChanged {
		t.usable.touch(n.id)
	}
}

// hear takes a heartbeat, unless the controller has not seen the node's record yet.
func (t *nodeTable) hear(id dc.NodeID, b *beat) {
	e := t.byID[id]
	if e == nil {
		return
	}
	n := e.node
	n.up, n.dead, n.full = true, false, b.req.Full
	t.observe(n, false)
	overdue := b.at.Sub(e.published) >= time.Duration(len(t.byID))*storeDelayPerNode
	if storeMoved(e.store, b.req.Store, overdue) {
		e.store, e.published = b.req.Store, b.at
		t.states.touch(id)
	}
}

// storeMoved tells whether now differs from was: at all if exact, else noticeably.
func storeMoved(was, now *dcpb.MetaStore, exact bool) bool {
	if was == nil || now == nil {
		return was != now
	}
	if exact {
		return was.UsedBytes != now.UsedBytes || was.FreeBytes != now.FreeBytes || was.Blocks != now.Blocks ||
			was.RepairRate != now.RepairRate || was.ShrinkBytes != now.ShrinkBytes
	}
	far := func(a, b int64) bool { return max(a, b)-min(a, b) > min(a, b)/storePrecision }
	return far(was.UsedBytes, now.UsedBytes) || far(was.FreeBytes, now.FreeBytes) ||
		far(was.RepairBytes, now.RepairBytes) || far(was.ShrinkBytes, now.ShrinkBytes)
}

func (t *nodeTable) removed(id dc.NodeID) bool {
	e := t.byID[id]
	return e != nil && e.node.removed
}

// changes lists the nodes that have changed after a cursor; all of them if the cursor is not of this table.
func (t *nodeTable) changes(after *dcpb.MetaCursor) *dcpb.MetaNodeChangesReply {
	reply := &dcpb.MetaNodeChangesReply{Cursor: &dcpb.MetaCursor{Epoch: t.epoch, Sequence: t.states.sequence}}
	var sequence uint64
	if after.GetEpoch() == t.epoch {
		sequence = after.Sequence
	}
	for id := range t.states.after(sequence) {
		e := t.byID[id]
		n := &e.node
		if n.worker { // the callers place blocks
			continue
		}
		reply.Nodes = append(reply.Nodes, &dcpb.MetaNodeState{
			Id: uint64(id), Name: n.name, Zone: n.zone, Rack: n.rack, Store: e.store,
			Up: n.up && !n.removed, Dead: n.dead && !n.removed, Drain: n.drain, Removed: n.removed,
		})
	}
	return reply
}

// listUnusable puts the nodes that are down or full into a reply: only the changes, if the cursor allows that.
func (t *nodeTable) listUnusable(after *dcpb.MetaCursor, reply *dcpb.MetaHeartbeatReply) {
	if time.Since(t.listedSince) >= time.Second {
		t.listed, t.listedSince = 0, time.Now()
	}
	if after != nil && t.listed >= maxListedPerSecond {
		reply.Cursor, reply.Partial = after, true // the next heartbeat asks again
		return
	}
	reply.Cursor = &dcpb.MetaCursor{Epoch: t.epoch, Sequence: t.usable.sequence}
	if after.GetEpoch() != t.epoch || t.usable.sequence-after.Sequence > maxPartialNodes {
		reply.DownNodes, reply.FullNodes = slices.Clone(t.down.list), slices.Clone(t.full.list)
		t.listed += len(t.down.list) + len(t.full.list)
		return
	}
	reply.Partial = true
	for id := range t.usable.after(after.Sequence) {
		t.listed++
		reply.ChangedNodes = append(reply.ChangedNodes, uint64(id))
		if t.down.has(id) {
			reply.DownNodes = append(reply.DownNodes, uint64(id))
		}
		if t.full.has(id) {
			reply.FullNodes = append(reply.FullNodes, uint64(id))
		}
	}
}

// A changeLog orders nodes by their last change. It has one entry a node, so it needs no trimming and no cursor
// becomes too old.
type changeLog struct {
	sequence uint64
	order    list.List // of *change, oldest first
	entries  map[dc.NodeID]*list.Element
}

type change struct {
	node     dc.NodeID
	sequence uint64
}

func (l *changeLog) touch(n dc.NodeID) {
	l.sequence++
	if e := l.entries[n]; e != nil {
		e.Value.(*change).sequence = l.sequence
		l.order.MoveToBack(e)
		return
	}
	if l.entries == nil {
		l.entries = map[dc.NodeID]*list.Element{}
	}
	l.entries[n] = l.order.PushBack(&change{n, l.sequence})
}

// after yields the nodes that have changed after a sequence number, the latest first.
func (l *changeLog) after(sequence uint64) iter.Seq[dc.NodeID] {
	return func(yield func(dc.NodeID) bool) {
		for e := l.order.Back(); e != nil; e = e.Prev() {
			if c := e.Value.(*change); c.sequence <= sequence || !yield(c.node) {
				return
			}
		}
	}
}

// A nodeSet is a set of node ids that is always ready as a list, in no order.
type nodeSet struct {
	list  []uint64
	index map[uint64]int // into list
}

func (s *nodeSet) has(n dc.NodeID) bool {
	_, ok := s.index[uint64(n)]
	return ok
}

// set adds or removes n, and tells whether that was a change.
func (s *nodeSet) set(n dc.NodeID, member bool) bool {
	i, was := s.index[uint64(n)]
	switch {
	case was == member:
		return false
	case member:
		if s.index == nil {
			s.index = map[uint64]int{}
		}
		s.index[uint64(n)], s.list = len(s.list), append(s.list, uint64(n))
	default:
		last := s.list[len(s.list)-1]
		s.list[i], s.index[last] = last, i
		s.list = s.list[:len(s.list)-1]
		delete(s.index, uint64(n))
	}
	return true
}

package meta

import (
	"cmp"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

const (
	// beatGap is the silence after which a node may have stopped. It is shorter than the time that others need to
	// call the node unreachable, so a node that dies is never shown as running and unreachable.
	beatGap = 3 * time.Second
	// linkSettle is how long others may take to notice that a node is back, and to report that.
	linkSettle = 5 * time.Second
)

// follow sets b.since and b.fullAt from the node's previous heartbeat, which is nil for its first in this term.
func (b *beat) follow(previous *beat) {
	switch {
	case previous == nil:
		b.since = b.at.Add(-time.Duration(b.req.UptimeMs) * time.Millisecond)
	case b.at.Sub(previous.at) > beatGap:
		b.since = b.at
	default:
		b.since = previous.since
	}
	if b.req.Full {
		if b.fullAt = b.at; previous != nil && previous.req.Full {
			b.fullAt = previous.fullAt
		}
	}
}

// steady tells whether the node is running, and has been for long enough that reports about it are current.
func (b *beat) steady() bool {
	return b != nil && time.Since(b.at) <= beatGap && time.Since(b.since) >= linkSettle
}

// linksLocked lists the faulty links between running nodes. That a node which is down cannot be reached is no news.
// reported are the links that this node's peers have named. A node that reports one is running, even if its heartbeats
// do not arrive.
func (t *term) linksLocked(v *view, reported []*dcpb.AdminLink) []*dcpb.AdminLink {
	var all []*dcpb.AdminLink
	cutOff := map[dc.NodeID]bool{}
	for _, l := range reported {
		if from := dc.NodeID(l.From); !t.beats[from].steady() && t.beats[dc.NodeID(l.To)].steady() {
			all, cutOff[from] = append(all, l), true
		}
	}
	for from, b := range t.beats {
		for _, l := range b.req.Links {
			to := dc.NodeID(l.To)
			if b.steady() && (t.beats[to].steady() || cutOff[to]) && !v.node(from).removed && !v.node(to).removed {
				all = append(all, &dcpb.AdminLink{From: uint64(from), To: l.To, State: l.State})
			}
		}
	}
	slices.SortFunc(all, func(a, b *dcpb.AdminLink) int {
		return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.From, b.From))
	})
	return slices.CompactFunc(all, func(a, b *dcpb.AdminLink) bool { return a.To == b.To && a.From == b.From })
}

// faultyFromLocked gives, for each node, the nodes that are up and report a faulty link to it.
func (t *term) faultyFromLocked() map[dc.NodeID][]dc.NodeID {
	faulty := map[dc.NodeID][]dc.NodeID{}
	for from, b := range t.beats {
		if len(b.req.Links) == 0 || time.Since(b.at) >= downAfter {
			continue
		}
		for _, l := range b.req.Links {
			faulty[dc.NodeID(l.To)] = append(faulty[dc.NodeID(l.To)], from)
		}
	}
	for _, from := range faulty {
		slices.Sort(from)
	}
	return faulty
}

// reachable tells whether node n may take over from leader. The report of one other node does not rule that out,
// because the fault may be that node's own.
func (v *view) reachable(n, leader dc.NodeID) bool {
	from := v.faultyFrom[n]
	return len(from) < 2 && !slices.Contains(from, leader)
}

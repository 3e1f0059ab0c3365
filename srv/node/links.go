package node

import (
	"cmp"
	"log/slog"
	"math/bits"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

const (
	// A peer is unreachable when at least unreachableProbes in a row have failed, over at least unreachableAfter.
	// The count keeps a pause of this process from being blamed on the peer.
	unreachableProbes = 3
	unreachableAfter  = 4 * time.Second

	// A probe is slow if it takes longer than slowAnswer, and slowFactor times as long as the quickest answer of its
	// round. The comparison keeps an overloaded machine, where all answers are late, from blaming a peer.
	slowAnswer = 250 * time.Millisecond
	slowFactor = 10
	// A peer is slow from slowProbes of the last slowWindow, until quickProbes in a row were answered in time.
	slowProbes  = 4
	slowWindow  = 8
	quickProbes = 10
)

// A probeResult is the outcome of one call to a peer.
type probeResult struct {
	peer dc.NodeID
	sent time.Time
	took time.Duration
	err  error
	back string // the state of the peer's link to this node, as it answered
}

// A link is what the probes of one peer have shown.
type link struct {
	state        string // dcpb.LinkUnreachable, dcpb.LinkSlow or empty
	back         string // the same for the other direction; empty if the last probe failed
	failures     int    // in a row
	failingSince time.Time
	slow         uint // one bit for each of the last slowWindow probes
	quick        int  // in a row
}

// note takes in one probe. quickest is the time of the quickest answer in its round.
func (l *link) note(r probeResult, quickest time.Duration) {
	l.back = r.back
	l.slow = l.slow << 1 & (1<<slowWindow - 1)
	if r.took > slowAnswer && r.took/slowFactor > quickest {
		l.slow |= 1
	}
	if l.quick++; r.err != nil || r.took > slowAnswer {
		l.quick = 0
	}
	if r.err == nil {
		l.failures = 0
	} else if l.failures++; l.failures == 1 {
		l.failingSince = r.sent
	}
	switch {
	case l.failures >= unreachableProbes && r.sent.Add(r.took).Sub(l.failingSince) >= unreachableAfter:
		l.state = dcpb.LinkUnreachable
	case l.state == dcpb.LinkUnreachable && l.quick > 0:
		l.state, l.slow = "", 0
	case bits.OnesCount(l.slow) >= slowProbes:
		l.state = dcpb.LinkSlow
	case l.state == dcpb.LinkUnreachable, l.quick >= quickProbes:
		l.state = ""
	}
}

// links holds the state of this node's links to the nodes that it shares a group with.
type links struct {
	self  dc.NodeID
	began time.Time
	log   *slog.Logger

	mu       sync.RWMutex
	peers    map[dc.NodeID]link
	answered bool // some peer answered in the last round
}

func newLinks(self dc.NodeID, log *slog.Logger) *links {
	return &links{self: self, began: time.Now(), log: log}
}

// record takes in a round of probes, and forgets the peers that were not part of it. Only one goroutine calls it.
func (s *links) record(round []probeResult) {
	quickest, answered := probeTimeout, false
	for _, r := range round {
		if r.err == nil {
			quickest, answered = min(quickest, r.took), true
		}
	}
	peers := make(map[dc.NodeID]link, len(round))
	for _, r := range round {
		l := s.peers[r.peer]
		l.note(r, quickest)
		s.logChange(s.peers[r.peer], l, r)
		peers[r.peer] = l
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peers, s.answered = peers, answered
}

func (s *links) logChange(before, now link, r probeResult) {
	switch {
	case now.state == before.state:
	case now.state == dcpb.LinkUnreachable:
		s.log.Warn("cannot reach a node", "peer", r.peer.String(), "err", r.err)
	case now.state == dcpb.LinkSlow:
		s.log.Warn("a node answers very slowly", "peer", r.peer.String(), "took", r.took)
	default:
		s.log.Info("a node answers again", "peer", r.peer.String())
	}
	if now.back != before.back && now.back != "" {
		s.log.Warn("another node reports this one as unreachable or slow", "peer", r.peer.String(), "state", now.back)
	}
}

func (s *links) link(peer dc.NodeID) link {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.peers[peer]
}

func (s *links) unreachable(peer dc.NodeID) bool { return s.link(peer).state == dcpb.LinkUnreachable }

// suspect tells whether the link to peer is faulty, or halfway to being called slow.
func (s *links) suspect(peer dc.NodeID) bool {
	l := s.link(peer)
	return l.state != "" || bits.OnesCount(l.slow) >= slowProbes/2
}

// complaint is the state of the link to peer, to be told to peer. A node that reaches nobody has none: the fault is
// likely its own, and it could not win an election.
func (s *links) complaint(peer dc.NodeID) string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if !s.answered {
		return ""
	}
	return s.peers[peer].state
}

// complaints lists the faulty links to this node that peers reported in the last round.
func (s *links) complaints() []*dcpb.AdminLink {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var all []*dcpb.AdminLink
	for peer, l := range s.peers {
		if l.back != "" {
			all = append(all, &dcpb.AdminLink{From: uint64(peer), To: uint64(s.self), State: l.back})
		}
	}
	return all
}

// faults lists this node's faulty links, by peer.
func (s *links) faults() []*dcpb.AdminLink {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var all []*dcpb.AdminLink
	for peer, l := range s.peers {
		if l.state != "" {
			all = append(all, &dcpb.AdminLink{From: uint64(s.self), To: uint64(peer), State: l.state})
		}
	}
	slices.SortFunc(all, func(a, b *dcpb.AdminLink) int { return cmp.Compare(a.To, b.To) })
	return all
}

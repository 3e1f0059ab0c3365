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
	// A peer is slow from slowProbes of the last slowWindow, over at least slowAfter, until quickProbes in a row were
	// answered in time.
	slowProbes  = 4
	slowWindow  = 8
	slowAfter   = 3 * time.Second
	quickProbes = 10
	// A link is rechecked until recheckProbes in a row were not slow. It is also rechecked when an answer suddenly
	// takes lateAnswer, because that probe may have met the end of a longer stall.
	recheckProbes = 3
	lateAnswer    = 25 * time.Millisecond
)

// A probeResult is the outcome of one call to a peer.
type probeResult struct {
	peer dc.NodeID
	sent time.Time
	took time.Duration
	err  error

	reply *dcpb.ClockReply // nil if the probe failed
}

// A link is what the probes of one peer have shown.
type link struct {
	state        string           // dcpb.LinkUnreachable, dcpb.LinkSlow or empty
	reply        *dcpb.ClockReply // to the last probe; nil if that failed
	failures     int              // in a row
	failingSince time.Time
	slow         uint          // one bit for each of the last slowWindow probes
	slowSince    time.Time     // when the first slow probe after a window without any was sent
	usual        time.Duration // follows quicker answers at once, and slower ones gradually
	late         bool          // the last probe took far longer than usual
	quick        int           // in a row
}

// note takes in one probe. quickest is the time of the quickest answer in its round.
func (l *link) note(r probeResult, quickest time.Duration) {
	l.late = r.took > lateAnswer && r.took/slowFactor > max(l.usual, quickest)
	l.reply, l.usual = r.reply, min(r.took, 2*l.usual+time.Millisecond)
	l.slow = l.slow << 1 & (1<<slowWindow - 1)
	slow, ended := r.took > slowAnswer && r.took/slowFactor > quickest, r.sent.Add(r.took)
	if slow {
		if l.slow |= 1; l.slow == 1 {
			l.slowSince = r.sent
		}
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
	case l.failures >= unreachableProbes && ended.Sub(l.failingSince) >= unreachableAfter:
		l.state = dcpb.LinkUnreachable
	case l.state == dcpb.LinkUnreachable && l.quick > 0:
		l.state, l.slow = "", 0
	case slow && bits.OnesCount(l.slow) >= slowProbes && ended.Sub(l.slowSince) >= slowAfter:
		l.state = dcpb.LinkSlow
	case l.state == dcpb.LinkUnreachable, l.quick >= quickProbes:
		l.state = ""
	}
}

// rechecking tells whether recent probes have cast doubt on a link that is not called faulty yet.
func (l link) rechecking() bool {
	return l.state == "" && (l.failures > 0 || l.late || l.slow&(1<<recheckProbes-1) != 0)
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
	if back := now.reply.GetLinkState(); back != before.reply.GetLinkState() && back != "" {
		s.log.Warn("another node reports this one as unreachable or slow", "peer", r.peer.String(), "state", back)
	}
}

func (s *links) link(peer dc.NodeID) link {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.peers[peer]
}

func (s *links) unreachable(peer dc.NodeID) bool { return s.link(peer).state == dcpb.LinkUnreachable }

// suspect tells whether the link to peer is faulty in either direction, or halfway to being called slow.
func (s *links) suspect(peer dc.NodeID) bool {
	l := s.link(peer)
	back := slices.ContainsFunc(l.reply.GetLinks(), func(f *dcpb.AdminLink) bool {
		return f.From == uint64(peer) && f.To == uint64(s.self)
	})
	return back || l.state != "" || bits.OnesCount(l.slow) >= slowProbes/2
}

// undecided tells whether a link is being rechecked, by this node or by the peer.
func (s *links) undecided() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, l := range s.peers {
		if l.rechecking() || l.reply.GetRechecking() {
			return true
		}
	}
	return false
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

// answer fills in the reply to a probe from peer. What others have reported about their links to peer is passed on,
// because they may have no way to tell it themselves.
func (s *links) answer(peer dc.NodeID, reply *dcpb.ClockReply) {
	reply.LinkState, reply.Rechecking, reply.Links = s.complaint(peer), s.link(peer).rechecking(), s.faults()
	s.mu.RLock()
	defer s.mu.RUnlock()
	for from, l := range s.peers {
		for _, f := range l.reply.GetLinks() {
			if f.From == uint64(from) && f.To == uint64(peer) {
				reply.Links = append(reply.Links, f)
			}
		}
	}
}

// complainers lists the peers that complained about this node in the last round.
func (s *links) complainers() []dc.NodeID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var all []dc.NodeID
	for peer, l := range s.peers {
		if l.reply.GetLinkState() != "" {
			all = append(all, peer)
		}
	}
	return all
}

// reported lists the faulty links of other nodes that peers named in the last round. A link may occur several times.
func (s *links) reported() []*dcpb.AdminLink {
	s.mu.RLock()
	defer s.mu.RUnlock()
	var all []*dcpb.AdminLink
	for _, l := range s.peers {
		all = append(all, l.reply.GetLinks()...)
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

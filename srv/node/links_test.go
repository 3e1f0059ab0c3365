package node

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestProbesDecideTheStateOfALink(t *testing.T) {
	failed := errors.New("no answer")
	outcomes := map[byte]probeResult{
		'.': {took: time.Millisecond},
		's': {took: time.Second},
		'r': {took: time.Millisecond, err: failed}, // refused
		't': {took: probeTimeout, err: failed},
		'p': {took: time.Minute, err: failed}, // this process was paused
	}
	for _, c := range []struct{ name, peer, other, state, complaint string }{
		{"packets are dropped", "ttt", "...", dcpb.LinkUnreachable, dcpb.LinkUnreachable},
		{"connections are refused", "rrrrr", ".....", dcpb.LinkUnreachable, dcpb.LinkUnreachable},
		{"a quick restart", "rrrr", "....", "", ""},
		{"the peer is back", "tttttt.", ".......", "", ""},
		{"this node reaches nobody", "ttt", "ttt", dcpb.LinkUnreachable, ""},
		{"this node was paused", "pt", "p.", "", ""},
		{"a slow peer", "ss.s.s", "......", dcpb.LinkSlow, dcpb.LinkSlow},
		{"a peer that loses most probes", "tt.tt", ".....", dcpb.LinkSlow, dcpb.LinkSlow},
		{"some slow answers", "s..s..s..s", "..........", "", ""},
		{"everything is slow", "ssssssss", "ssssssss", "", ""},
		{"a slow peer is quick briefly", "ssss.........", strings.Repeat(".", 13), dcpb.LinkSlow, dcpb.LinkSlow},
		{"a slow peer has recovered", "ssss..........", strings.Repeat(".", 14), "", ""},
	} {
		s, now := newLinks(1, slog.New(slog.DiscardHandler)), time.Now()
		for i := range len(c.peer) {
			a, b := outcomes[c.peer[i]], outcomes[c.other[i]]
			a.peer, a.sent, b.peer, b.sent = 2, now, 3, now
			s.record([]probeResult{a, b})
			now = now.Add(max(probeEvery, a.took, b.took))
		}
		if state, complaint := s.link(2).state, s.complaint(2); state != c.state || complaint != c.complaint {
			t.Errorf("%s: got state %q and complaint %q, want %q and %q", c.name, state, complaint, c.state, c.complaint)
		}
	}
}

func TestOnlyAMajorityOfVotersDeposesALeader(t *testing.T) {
	for _, c := range []struct {
		voters      dc.NodeID // of nodes 1 to 5; node 1 leads
		complainers []dc.NodeID
		heirs       int
	}{
		{2, []dc.NodeID{2}, 0},
		{3, []dc.NodeID{2}, 0},
		{3, []dc.NodeID{2, 4, 5, 6}, 0},
		{3, []dc.NodeID{2, 3, 4}, 2},
		{5, []dc.NodeID{2, 3}, 0},
		{5, []dc.NodeID{2, 3, 4}, 3},
	} {
		var members []consensus.Member
		for n := dc.NodeID(1); n <= 5; n++ {
			members = append(members, consensus.Member{Node: n, Voter: n <= c.voters})
		}
		if got := complainingMajority(members, c.complainers); len(got) != c.heirs {
			t.Errorf("%d voters, complaints of %v: got heirs %v, want %d", c.voters, c.complainers, got, c.heirs)
		}
	}
}

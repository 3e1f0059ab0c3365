package sim

import (
	"errors"
	"testing"
	"time"

	"missingos/consensus"
	"missingos/consensus/transport"
	"missingos/srv/dc"
)

// admits tells whether node at takes a pre-vote, and a request to hold its state, from node from.
func (s *stage) admits(at, from dc.NodeID) (vote, hold bool) {
	c, ctx := transport.NewRaftClient(s.nodes[at]), s.t.Context()
	_, voteErr := c.Vote(ctx, &transport.VoteRequest{From: uint64(from), Group: uint64(group), Term: 1, Pre: true})
	_, holdErr := c.Hold(ctx, &transport.HoldRequest{From: uint64(from), Group: uint64(group)})
	return !errors.Is(voteErr, dc.Denied), !errors.Is(holdErr, dc.Denied)
}

func TestOnlyAReplicaWithoutALeaderListensToANodeItDoesNotKnow(t *testing.T) {
	playWith(t, 4, emptyMap, func(s *stage) {
		s.open(5) // empty
		s.open(6)
		s.must(s.groups[6].Close(t.Context())) // no replica at all
		s.must(s.change(1, (*consensus.Group).Remove, 4))
		want := func(when string, at, from dc.NodeID, wantVote, wantHold bool) {
			if vote, hold := s.admits(at, from); vote != wantVote || hold != wantHold {
				s.t.Errorf("%s, %s admits of %s: vote %v, hold %v; want %v, %v", when, at, from, vote, hold, wantVote, wantHold)
			}
		}
		time.Sleep(time.Minute)
		for _, at := range []dc.NodeID{1, 2} {
			want("with a leader", at, 3, true, true)
			for from := dc.NodeID(4); from <= 6; from++ {
				want("with a leader", at, from, false, false)
			}
		}
		s.lose(func(l link, _ bool) bool { return l.from < 4 && l.to < 4 })
		time.Sleep(time.Minute)
		want("without a leader", 2, 3, true, true)
		want("without a leader", 2, 4, true, false)
		want("without a leader", 2, 5, false, false)
		want("without a leader", 2, 6, false, false)
	})
}

func TestAReplicaThatMissedTheChangeOfAllOtherMembersIsNeeded(t *testing.T) {
	play(t, 3, func(s *stage) {
		s.open(5)
		s.lose(allOf(3))
		for _, n := range []dc.NodeID{4, 5} {
			s.must(s.change(1, (*consensus.Group).AddNonVoter, n))
			s.must(s.change(1, (*consensus.Group).Promote, n))
		}
		s.must(s.groups[1].TransferTo(s.t.Context(), 4))
		time.Sleep(time.Second)
		s.must(s.change(4, (*consensus.Group).Remove, 1))
		s.must(s.change(4, (*consensus.Group).Remove, 2))
		s.lose(func(l link, _ bool) bool { return l != link{3, 5} && l != link{5, 3} })
		s.restart[3]()
		s.restart[5]()
		time.Sleep(time.Minute)
		s.must(s.write(5))
	})
}

package sim

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/storage/command"
)

// playIncarnations is play without the run in which the gate is closed.
func playIncarnations(t *testing.T, voters dc.NodeID, script func(*stage)) {
	t.Run("open", func(t *testing.T) { playWith(t, voters, nil, script) })
	t.Run("members only", func(t *testing.T) { playWith(t, voters, emptyMap, script) })
}

// writeLarge writes an entry of which a message holds only one, and lets no time pass.
func (s *stage) writeLarge(leader dc.NodeID) {
	large := command.Encode(dc.RequestID{}, []byte("append "+strings.Repeat("x", 600*dc.KiB)))
	_, err := s.groups[leader].Propose(s.t.Context(), large)
	s.must(err)
	synctest.Wait()
}

// wipe ends node n's replica without a handover, and gives the node an empty one.
func (s *stage) wipe(n dc.NodeID) *consensus.Group {
	ended, cancel := context.WithCancel(s.t.Context())
	cancel()
	s.must(s.groups[n].Close(ended))
	s.open(n)
	return s.groups[n]
}

func (s *stage) await(what string, done func() bool) {
	s.t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("not within a minute: %s", what)
		}
	}
}

// wantFollowers fails if one of the nodes is elected in the next 20 s.
func (s *stage) wantFollowers(nodes ...dc.NodeID) {
	s.t.Helper()
	for range 200 {
		time.Sleep(100 * time.Millisecond)
		for _, n := range nodes {
			if st := s.groups[n].Status(); st.Leader == n {
				s.t.Fatalf("node %s leads: %+v", n, st)
			}
		}
	}
}

func hasMember(g *consensus.Group, m consensus.Member) bool {
	return slices.Contains(g.Status().Members, m)
}

func TestANewReplicaIsNoVoterByALeaderThatMissedItsPredecessorsRemoval(t *testing.T) {
	playIncarnations(t, 4, func(s *stage) {
		ctx, first := s.t.Context(), s.groups[1]
		s.open(5)
		s.must(s.change(1, (*consensus.Group).Promote, 5))
		time.Sleep(10 * time.Second)
		away := func(l link, entries bool) bool { return allOf(3)(l, entries) || allOf(5)(l, entries) }

		// Entries that follow each other at once do not tell node 4 what is committed.
		s.lose(away)
		s.writeLarge(1)
		s.writeLarge(1)
		s.must(first.Remove(ctx, 3, 0))
		s.lose(func(l link, entries bool) bool { return away(l, entries) || entries && l.to == 2 })
		s.must(first.Remove(ctx, 5, 0))
		s.must(first.Remove(ctx, 2, 0))
		second := s.wipe(2)
		s.must(first.AddNonVoter(ctx, 2, 0))

		// Node 4 leads, commits nothing for a second, and gets only the beginning of the log through to node 2.
		commits := time.Now().Add(time.Second)
		s.lose(func(l link, entries bool) bool {
			if entries && l.to == 2 {
				return l.from != 4 || second.Status().LastIndex > 0
			}
			return away(l, entries) || entries && time.Now().Before(commits)
		})
		s.must(first.TransferTo(ctx, 4))
		s.await("node 2 has its predecessor's configuration", func() bool {
			return hasMember(second, consensus.Member{Node: 2, Voter: true})
		})

		s.lose(func(l link, _ bool) bool { return (l.from == 1 || l.from == 4) != (l.to == 1 || l.to == 4) })
		s.wantFollowers(2, 3, 5)
		s.wantLeader()
	})
}

func TestANewReplicaDoesNotLeadWhereItsPredecessorWasTheOnlyVoter(t *testing.T) {
	playIncarnations(t, 2, func(s *stage) {
		s.writeLarge(1)
		s.writeLarge(1)
		s.must(s.change(1, (*consensus.Group).Remove, 2))
		s.outgrowFounder()
		s.must(s.change(2, (*consensus.Group).Remove, 1))
		second := s.wipe(1)
		receiveUntil := func(members int) {
			reached := func() bool { return len(second.Status().Members) == members }
			s.lose(func(l link, entries bool) bool { return entries && l.to == 1 && reached() })
			if members == 2 {
				s.must(s.change(2, (*consensus.Group).AddNonVoter, 1))
			}
			s.await("node 1 receives the next configuration", reached)
		}
		receiveUntil(2)
		time.Sleep(2 * time.Second)

		// After a stop of the process, Raft's timer may run before the watchdog does.
		s.watchdogStopped.Store(true)
		defer s.watchdogStopped.Store(false)
		time.Sleep(time.Second)
		receiveUntil(1)
		s.lose(allOf(1))
		s.wantFollowers(1)
		s.must(s.write(2))
	})
}

func TestALeaderIsElectedAfterOneDiedThatReachedOnlyANonVoter(t *testing.T) {
	play(t, 3, func(s *stage) {
		s.must(s.change(1, (*consensus.Group).AddNonVoter, 4))
		time.Sleep(time.Second)
		s.lose(func(_ link, entries bool) bool { return entries })
		_ = s.change(1, (*consensus.Group).Promote, 4)
		if !hasMember(s.groups[1], consensus.Member{Node: 4, Voter: true}) {
			s.t.Fatal("node 1 has not logged the promotion")
		}

		s.lose(func(l link, entries bool) bool { return allOf(1)(l, entries) || entries && l.to != 4 })
		var successor dc.NodeID
		s.await("node 4 follows another leader", func() bool {
			successor = s.groups[4].Status().Leader
			return successor > 1
		})
		time.Sleep(time.Second)
		s.lose(allOf(successor))
		s.wantLeader()
	})
}

// promoteWhenLevel waits until node n's replica is a non-voter with the leader's log, and promotes it.
func (s *stage) promoteWhenLevel(leader, n dc.NodeID) {
	s.t.Helper()
	s.await("the new replica is a non-voter with the whole log", func() bool {
		return hasMember(s.groups[leader], consensus.Member{Node: n}) &&
			s.groups[n].Status().LastIndex == s.groups[leader].Status().LastIndex
	})
	s.must(s.change(leader, (*consensus.Group).Promote, n))
}

func TestTheLeaderReplacesAVoterThatLostItsLog(t *testing.T) {
	playIncarnations(t, 3, func(s *stage) {
		for range 2 { // the founder's bare id is not involved the second time
			s.must(s.write(1))
			s.wipe(3)
			s.promoteWhenLevel(1, 3)
		}
		before := s.groups[1].Status().ConfIndex
		s.restart[3]()
		time.Sleep(time.Minute)
		if after := s.groups[1].Status().ConfIndex; after != before {
			s.t.Errorf("a restart changed the members at entry %d", after)
		}
		s.lose(allOf(2))
		s.must(s.write(1))
		s.must(s.groups[1].ReadBarrier(s.t.Context()))
		s.lose(allOf(1))
		s.wantLeader()
	})
}

func TestANewReplicaDoesNotCountForItsPredecessor(t *testing.T) {
	playIncarnations(t, 3, func(s *stage) {
		time.Sleep(time.Second)
		s.lose(allOf(2))
		s.must(s.write(1)) // only nodes 1 and 3 have it
		second := s.wipe(3)
		if s.write(1) == nil || s.groups[1].ReadBarrier(s.t.Context()) == nil {
			s.t.Error("an empty replica has completed a majority")
		}
		s.lose(allOf(1))
		s.wantFollowers(2, 3)
		if st := second.Status(); st.Term != 0 || st.LastIndex != 0 {
			s.t.Errorf("the new replica has taken messages for its predecessor: %+v", st)
		}
		s.lose(nothing)
		s.wantLeader()
		time.Sleep(time.Minute)
		s.must(s.change(1, (*consensus.Group).AddNonVoter, 3)) // node 1 may have lost the lead after the removal
		s.promoteWhenLevel(1, 3)
	})
}

func TestANodeThatWasAddedWhileAwayIsPromotedUnderItsOwnID(t *testing.T) {
	playIncarnations(t, 1, func(s *stage) {
		s.lose(allOf(2))
		s.must(s.change(1, (*consensus.Group).AddNonVoter, 2))
		if s.change(1, (*consensus.Group).Promote, 2) == nil {
			s.t.Error("a node that does not answer is promoted")
		}
		s.lose(nothing)
		if s.change(1, (*consensus.Group).Promote, 2) == nil {
			s.t.Error("an id that no replica has is promoted")
		}
		s.promoteWhenLevel(1, 2)
		s.must(s.write(1))
	})
}

func TestBareIDsAndIncarnationsServeInOneGroup(t *testing.T) {
	var open atomic.Bool
	gate := func() error {
		if open.Load() {
			return nil
		}
		return closedGate()
	}
	playGated(t, 3, nil, gate, func(s *stage) {
		open.Store(true)
		before := s.groups[1].Status().ConfIndex
		s.restart[2]()
		time.Sleep(time.Minute)
		if after := s.groups[1].Status().ConfIndex; after != before {
			s.t.Errorf("the members changed at entry %d, because the gate opened", after)
		}
		s.wipe(3)
		s.promoteWhenLevel(1, 3)
		s.must(s.groups[1].TransferTo(s.t.Context(), 3))
		s.lose(allOf(1))
		s.wantLeader()
	})
}

// loseReplica gives a node an empty disk. A group survives the loss of only one of three voters, so this does nothing
// until all nodes have the same three.
var loseReplica = fault{"lose replica", func(w *world, n dc.NodeID) func() {
	if !w.settled() {
		return func() {}
	}
	w.kill(n, nil)
	w.disks[n] = newDisk(w.t.TempDir())
	w.rebuilt[n] = true
	return w.down(n, nil)
}}

// settled tells whether all nodes run, and have applied the same configuration, in which all vote.
func (w *world) settled() bool {
	indexes := map[uint64]bool{}
	for _, n := range w.nodes() {
		p := w.process(n)
		if p == nil {
			return false
		}
		st := p.group.Status()
		nonVoter := slices.ContainsFunc(st.Members, func(m consensus.Member) bool { return !m.Voter })
		if len(st.Members) < w.size || nonVoter {
			return false
		}
		indexes[st.ConfIndex] = true
	}
	return len(indexes) == 1
}

func TestLostReplicas(t *testing.T) {
	seeds := uint64(3)
	if os.Getenv("DC_LONG") != "" {
		seeds = 30
	}
	// Removing a voter beside a lost one would leave no majority, so "leave" is not among the faults.
	kinds := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return f.name == "leave" })
	kinds = append(kinds, slices.Repeat([]fault{loseReplica}, len(kinds))...)
	for seed := uint64(1); seed <= seeds; seed++ {
		if err := simulate(t, seed, shape{time.Minute, 1}, mutation{}, kinds); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
}

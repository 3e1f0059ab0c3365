package sim

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"missingos/consensus"
	"missingos/consensus/logstore"
	"missingos/consensus/logstore/simdisk"
	"missingos/consensus/transport"
	"missingos/srv/dc"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

// A stage is four nodes, of which node 1 leads at first, and whose messages take no time and are lost by a script.
type stage struct {
	t      *testing.T
	groups map[dc.NodeID]*consensus.Group
	// restart has, for each node, what closes its replica and opens it again.
	restart map[dc.NodeID]func()
	mapped  func(dc.GroupID, dc.NodeID) bool
	gate    dc.Gate
	// watchdogStopped holds up the hosts' watchdogs, and nothing else.
	watchdogStopped atomic.Bool

	mu    sync.Mutex
	nodes map[dc.NodeID]*rpc.Local
	loses func(l link, entries bool) bool
}

// play runs a script on a group of so many voters: with replicas that admit every node, with the worst map, and with
// the bare ids of a cluster that is being upgraded.
func play(t *testing.T, voters dc.NodeID, script func(*stage)) {
	playIncarnations(t, voters, script)
	t.Run("bare ids", func(t *testing.T) { playGated(t, voters, nil, closedGate, script) })
}

func closedGate() error { return dc.Unsupported }

// emptyMap is a cluster map so stale that it names nobody.
func emptyMap(dc.GroupID, dc.NodeID) bool { return false }

func playWith(t *testing.T, voters dc.NodeID, mapped func(dc.GroupID, dc.NodeID) bool, script func(*stage)) {
	playGated(t, voters, mapped, nil, script)
}

func playGated(
	t *testing.T, voters dc.NodeID, mapped func(dc.GroupID, dc.NodeID) bool, gate dc.Gate, script func(*stage),
) {
	synctest.Test(t, func(t *testing.T) {
		s := &stage{t: t, groups: map[dc.NodeID]*consensus.Group{}, restart: map[dc.NodeID]func(){}, nodes: map[dc.NodeID]*rpc.Local{}}
		s.mapped, s.gate = mapped, gate
		s.lose(nothing)
		s.open(1, 1)
		s.open(2)
		s.open(3)
		s.open(4)
		time.Sleep(time.Second)
		for n := dc.NodeID(2); n <= voters; n++ {
			s.must(s.change(1, (*consensus.Group).Promote, n))
		}
		script(s)
	})
}

// open gives node n an empty replica.
func (s *stage) open(n dc.NodeID, bootstrap ...dc.NodeID) {
	fatal := func(err error) { s.t.Errorf("node %s: %v", n, err) }
	log, err := logstore.OpenShared(logstore.SharedConfig{FS: simdisk.New(), SegmentBytes: segmentBytes, Fatal: fatal})
	s.must(err)
	host := consensus.NewHost(consensus.HostConfig{
		Node: n, Fatal: fatal, Mapped: s.mapped, Format012: s.gate,
		OpenLog: func(cfg logstore.Config) (logstore.Store, error) { return watched{log.Open(cfg.Group), s}, nil },
		Dial:    func(to dc.NodeID) (grpc.ClientConnInterface, error) { return scripted{s: s, link: link{n, to}}, nil },
	})
	local, dir := rpc.NewLocal(), s.t.TempDir()
	host.Register(local)
	disk := newDisk(dir)
	start := func() {
		s.groups[n], err = host.Open(consensus.GroupConfig{ID: group, Dir: dir, Machine: openState(disk), Bootstrap: bootstrap})
		s.must(err)
	}
	s.restart[n] = func() {
		s.must(s.groups[n].Close(s.t.Context()))
		start()
	}
	start()
	s.t.Cleanup(func() { _, _ = host.Close(s.t.Context()), log.Close() })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nodes[n] = local
}

// watched is a log at which the watchdog can be held up.
type watched struct {
	logstore.Store
	s *stage
}

func (watched) IsMonotonic() bool { return true }

func (w watched) Stalled() time.Duration {
	for w.s.watchdogStopped.Load() {
		time.Sleep(time.Second)
	}
	return w.Store.Stalled()
}

type scripted struct {
	grpc.ClientConnInterface // nobody gets so far behind as to need streams
	s                        *stage
	link
}

func (c scripted) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	c.s.mu.Lock()
	to, lost := c.s.nodes[c.to], c.s.loses(c.link, method == transport.Raft_Append_FullMethodName)
	c.s.mu.Unlock()
	if lost {
		return errLost
	}
	return to.Invoke(ctx, method, args, reply, opts...)
}

func (s *stage) lose(which func(l link, entries bool) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.loses = which
}

func nothing(link, bool) bool { return false }

func allOf(n dc.NodeID) func(link, bool) bool {
	return func(l link, _ bool) bool { return l.from == n || l.to == n }
}

func entriesButTo(n dc.NodeID) func(link, bool) bool {
	return func(l link, entries bool) bool { return entries && l.to != n }
}

func (s *stage) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// change has a leader begin a change of members, and gives it a moment.
func (s *stage) change(leader dc.NodeID, do func(*consensus.Group, context.Context, dc.NodeID, uint64) error, n dc.NodeID) error {
	defer time.Sleep(100 * time.Millisecond)
	ctx, cancel := context.WithTimeout(s.t.Context(), 100*time.Millisecond)
	defer cancel()
	return do(s.groups[leader], ctx, n, 0)
}

func (s *stage) write(leader dc.NodeID) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 100*time.Millisecond)
	defer cancel()
	_, err := s.groups[leader].Propose(ctx, command.Encode(dc.RequestID{}, []byte("append x")))
	return err
}

// writeMuch writes more than one message holds.
func (s *stage) writeMuch(leader dc.NodeID) {
	for range 3 {
		_, err := s.groups[leader].Propose(s.t.Context(), command.Encode(dc.RequestID{}, []byte("append "+strings.Repeat("x", 600*dc.KiB))))
		s.must(err)
	}
}

// outgrowFounder has node 1 write much as the only voter, and then leaves the lead of three to node 2.
func (s *stage) outgrowFounder() {
	s.writeMuch(1)
	s.must(s.change(1, (*consensus.Group).Promote, 2))
	s.must(s.change(1, (*consensus.Group).Promote, 3))
	time.Sleep(time.Second)
	s.must(s.groups[1].TransferTo(s.t.Context(), 2))
	time.Sleep(time.Second)
}

// remake has a leader remove node n, and add it again with an empty replica, which then hears nothing after the beginning of the log. Nobody hears node away.
func (s *stage) remake(leader, n, away dc.NodeID) {
	s.must(s.change(leader, (*consensus.Group).Remove, n))
	s.must(s.write(leader))
	s.must(s.groups[n].Close(s.t.Context()))
	s.open(n)
	anew := s.groups[n]
	s.lose(func(l link, _ bool) bool {
		return allOf(away)(l, false) || allOf(n)(l, false) && anew.Status().LastIndex > 0
	})
	s.must(s.change(leader, (*consensus.Group).AddNonVoter, n))
	time.Sleep(5 * time.Second)
	if st := anew.Status(); !slices.Contains(st.Members, consensus.Member{Node: n, Voter: true}) {
		s.t.Fatalf("the beginning of the log does not make node %s a voter: %+v", n, st)
	}
}

// writer gives the node that takes a write within 20 s; zero if none does.
func (s *stage) writer() dc.NodeID {
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		for n := range s.groups {
			if s.write(n) == nil {
				return n
			}
		}
	}
	return 0
}

func (s *stage) wantLeader() {
	s.t.Helper()
	if s.writer() != 0 {
		return
	}
	for n, g := range s.groups {
		st := g.Status()
		s.t.Errorf("nobody leads: node %s has %d entries in term %d, and members %v", n, st.LastIndex, st.Term, st.Members)
	}
}

func TestTwoLeadersEachBeginToRemoveAVoter(t *testing.T) {
	play(t, 3, func(s *stage) {
		s.lose(allOf(1))
		_ = s.change(1, (*consensus.Group).Remove, 3)
		if s.writer() == 2 {
			s.must(s.groups[2].TransferTo(s.t.Context(), 3))
		}
		if n := s.writer(); n != 3 {
			s.t.Fatalf("node %s leads", n)
		}
		_ = s.change(3, (*consensus.Group).Remove, 2)
		time.Sleep(5 * time.Second)
		s.lose(nothing)
		s.wantLeader()
	})
}

func TestALeaderDiesAfterAPromotionThatAVoterHasMissed(t *testing.T) {
	play(t, 3, func(s *stage) {
		s.lose(func(l link, entries bool) bool { return entries && l.to == 3 })
		s.must(s.change(1, (*consensus.Group).Promote, 4))
		s.lose(entriesButTo(4))
		_ = s.write(1) // only node 4 can be elected now, and needs the vote of node 3
		s.lose(allOf(1))
		s.wantLeader()
	})
}

func TestALeaderDiesAsItRemovesOneOfFour(t *testing.T) {
	play(t, 4, func(s *stage) {
		s.lose(entriesButTo(4))
		_ = s.change(1, (*consensus.Group).Remove, 4)
		s.lose(allOf(1))
		s.wantLeader()
	})
}

func TestALeaderDoesNotRemoveItself(t *testing.T) {
	play(t, 2, func(s *stage) {
		s.lose(allOf(1))
		_ = s.change(1, (*consensus.Group).Remove, 1)
		time.Sleep(5 * time.Second)
		s.lose(nothing)
		s.wantLeader()
	})
}

func TestAReplicaThatIsMadeAnewDoesNotElectOneOfThePast(t *testing.T) {
	for name, begun := range map[string]bool{"empty": false, "with the beginning of the log": true} {
		t.Run(name, func(t *testing.T) {
			play(t, 3, func(s *stage) {
				s.writeMuch(1)
				time.Sleep(time.Second)
				s.lose(allOf(3))
				s.must(s.change(1, (*consensus.Group).Promote, 4))
				s.must(s.change(1, (*consensus.Group).Remove, 3))
				s.must(s.change(1, (*consensus.Group).Remove, 2))
				s.must(s.write(1))
				s.must(s.groups[2].Close(s.t.Context()))
				s.open(2)
				if begun {
					s.lose(func(l link, _ bool) bool { return l.from == 3 || l == link{1, 2} && s.groups[2].Status().LastIndex > 0 })
					s.must(s.change(1, (*consensus.Group).AddNonVoter, 2))
					time.Sleep(5 * time.Second)
				}
				s.lose(func(l link, _ bool) bool { return l == link{1, 2} })
				for range 200 {
					if time.Sleep(100 * time.Millisecond); s.groups[3].IsLeader() {
						s.t.Fatal("node 3 leads, without what was committed while it was away")
					}
				}
			})
		})
	}
}

func TestAReplicaThatIsMadeAnewDoesNotLeadByTheMembersOfThePast(t *testing.T) {
	pasts := map[string]struct {
		voters dc.NodeID
		play   func(*stage) (leader, anew dc.NodeID)
	}{
		"with a node that was away": {3, func(s *stage) (leader, anew dc.NodeID) {
			time.Sleep(time.Second)
			s.lose(allOf(3))
			s.writeMuch(1)
			s.must(s.change(1, (*consensus.Group).Promote, 4))
			s.must(s.change(1, (*consensus.Group).Remove, 3))
			s.remake(1, 2, 3)
			s.lose(func(l link, _ bool) bool { return (l.from == 2 || l.from == 3) != (l.to == 2 || l.to == 3) })
			return 1, 2
		}},
		"alone, as the founder": {1, func(s *stage) (leader, anew dc.NodeID) {
			s.outgrowFounder()
			s.remake(2, 1, 4)
			s.lose(allOf(1))
			return 2, 1
		}},
	}
	for name, past := range pasts {
		for how, restarts := range map[string]bool{"": false, ", restarted": true} {
			t.Run(name+how, func(t *testing.T) {
				play(t, past.voters, func(s *stage) {
					leader, anew := past.play(s)
					if restarts {
						s.restart[anew]()
					}
					for range 200 {
						if time.Sleep(100 * time.Millisecond); s.groups[3].IsLeader() || s.groups[anew].IsLeader() {
							s.t.Fatalf("another leads beside node %s", leader)
						}
					}
					s.lose(nothing)
					time.Sleep(time.Minute) // Raft tries a node that was away ever more seldom
					s.must(s.change(leader, (*consensus.Group).Promote, anew))
					s.must(s.groups[leader].TransferTo(s.t.Context(), anew))
					s.wantLeader()
				})
			})
		}
	}
}

func TestAFounderThatIsMadeAnewTakesNothingFromALeaderThatKnowsOfNoCommit(t *testing.T) {
	play(t, 1, func(s *stage) {
		s.outgrowFounder()
		s.must(s.change(2, (*consensus.Group).Remove, 1))
		s.must(s.groups[1].Close(s.t.Context()))
		s.open(1)
		anew := s.groups[1]
		s.lose(allOf(1))
		s.must(s.change(2, (*consensus.Group).AddNonVoter, 1))
		s.lose(func(link, bool) bool { return true })
		s.restart[2]()
		s.restart[3]()
		s.lose(func(l link, entries bool) bool { // the next leader's entries reach node 1 first, and then nothing does
			if begun := anew.Status().LastIndex > 0; allOf(1)(l, entries) || begun {
				return allOf(1)(l, entries) && begun
			}
			return entries
		})
		if time.Sleep(30 * time.Second); anew.IsLeader() {
			s.t.Fatal("node 1 leads alone")
		}
		s.lose(nothing)
		s.wantLeader()
		if time.Sleep(time.Minute); anew.Status().Applied == 0 {
			s.t.Error("node 1 does not catch up")
		}
	})
}

func TestThoseWhoDoNotVoteAreNotElected(t *testing.T) {
	play(t, 4, func(s *stage) {
		s.must(s.change(1, (*consensus.Group).Remove, 4))
		term := s.groups[1].Status().Term
		time.Sleep(time.Minute)
		if st := s.groups[1].Status(); st.Term != term || !st.Leading {
			s.t.Fatalf("a node that was removed has deposed the leader of term %d: %+v", term, st)
		}
		s.must(s.change(1, (*consensus.Group).AddNonVoter, 4))
		s.lose(entriesButTo(4))
		_ = s.write(1)
		s.lose(func(l link, _ bool) bool { return l.from != 4 }) // it alone is heard, and has the longest log
		_, err := transport.NewRaftClient(s.nodes[4]).TimeoutNow(s.t.Context(), &transport.TimeoutNowRequest{From: 1, Group: uint64(group)})
		s.must(err)
		if n := s.writer(); n != 0 {
			s.t.Errorf("node %s leads", n)
		}
	})
}

package address

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/rpc"
)

const ip, withBits = "192.0.2.10", "192.0.2.10/24"

func inWorld(t *testing.T, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) { test(newWorld(t, 1)) })
}

// added gives the cluster its address, and returns the holder.
func (w *world) added(service string) *node {
	w.t.Helper()
	w.must(w.add(withBits, service))
	time.Sleep(time.Second)
	if w.having(ip) == 0 {
		w.t.Fatalf("nobody has the address: %s", w.problem())
	}
	return w.nodes[w.having(ip)]
}

func (w *world) problem() string {
	reply, err := w.leader.List(w.life, &pb.ListRequest{Header: header(1)})
	w.must(err)
	return reply.Addresses[0].Problem
}

// expect checks who has the address after some time.
func (w *world) expect(after time.Duration, want dc.NodeID) {
	w.t.Helper()
	time.Sleep(after)
	if got := w.having(ip); got != want {
		w.t.Fatalf("%v has the address, want %v (%s)", got, want, w.problem())
	}
}

func (w *world) serve(uid uint32, nodes ...dc.NodeID) {
	s := &dcpb.SvcService{Uid: uid}
	for _, id := range nodes {
		s.Endpoints = append(s.Endpoints, &work.Endpoint{Node: id.String()})
	}
	w.change(func() { w.service = s })
}

func (w *world) elect() {
	w.replica.Resign()
	w.replica.Lead()
}

func TestNoTwoMachinesHaveAnAddressWhateverHappens(t *testing.T) {
	for seed := range uint64(60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newWorld(t, seed).disturb(rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

// disturb does one thing after the other, mostly to the holder, and then checks that the address finds one again.
func (w *world) disturb(r *rand.Rand) {
	w.added("")
	for range 150 {
		n := w.nodes[1+r.IntN(worldNodes)]
		if holder := w.having(ip); holder != 0 && r.IntN(2) == 0 {
			n = w.nodes[holder]
		}
		target := dc.NodeID(1 + r.IntN(worldNodes))
		steps := []func(){
			n.start, n.start, w.nodes[target].start, w.elect,
			func() { n.end(nil) },
			func() { n.end((*Holder).Suspend) },
			func() { n.end((*Holder).Suspend); n.start() },
			func() { n.end((*Holder).Leave); n.start() },
			func() { w.change(func() { n.cut = !n.cut }) },
			func() { w.change(func() { w.nodes[target].cut = false }) },
			func() { w.change(func() { n.drain = !n.drain }) },
			func() { w.change(func() { w.maxDelay = []time.Duration{0, time.Second, 20 * time.Second}[r.IntN(3)] }) },
			func() { w.running.Go(func() { _ = w.move(ip, target) }) },
			func() { _ = w.remove(ip); _ = w.add(withBits, "") },
		}
		steps[r.IntN(len(steps))]()
		time.Sleep(time.Duration(r.Int64N(int64(15*time.Second))) >> r.IntN(10))
	}
	w.change(func() {
		w.maxDelay = 0
		for _, n := range w.nodes[1:] {
			n.cut = false
		}
	})
	for _, n := range w.nodes[1:] {
		n.start()
	}
	time.Sleep(time.Minute)
	w.must(w.add(withBits, ""))
	time.Sleep(leaseLength)
	if w.having(ip) == 0 {
		w.t.Errorf("nobody has the address: %s", w.problem())
	}
}

func TestAnAddressMovesWhenTheLeaseOfADeadHolderHasEnded(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("").end(nil)
		w.expect(leaseLength-time.Second, 0)
		if got := w.problem(); !strings.Contains(got, "n1 is silent") {
			t.Errorf("the problem is %q", got)
		}
		w.expect(1500*time.Millisecond, 2)
	})
}

func TestAnElectionMovesNoAddress(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("")
		w.replica.Resign()
		time.Sleep(4 * time.Second)
		w.replica.Lead()
		for range 100 {
			w.expect(200*time.Millisecond, 1)
		}
	})
}

func TestALeaseOutlastsARestartUnderAnyLeaderAndIsShortAgainAfterIt(t *testing.T) {
	inWorld(t, func(w *world) {
		n := w.added("")
		n.end((*Holder).Suspend)
		w.elect()
		w.expect(20*time.Second, 1)
		n.start()
		w.expect(time.Second, 1)
		n.end(nil)
		w.expect(leaseLength+time.Second, 2)
	})
}

func TestAStopAndADrainHandOverAtOnce(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("").end((*Holder).Leave)
		w.expect(100*time.Millisecond, 2)
		w.nodes[1].start()
		w.leader.HandOver(w.life, 2)
		w.expect(0, 1)
	})
}

func TestAnAddressStaysOnANodeWhoseDrainWasEndedAtOnce(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("")
		w.leader.HandOver(w.life, 1)
		for _, drain := range []bool{true, false} {
			w.change(func() { w.nodes[1].drain = drain })
			w.expect(100*time.Millisecond, 2)
		}
		w.must(w.move(ip, 1))
		w.expect(time.Second, 1)
	})
}

func TestAMoveIsNotUndoneForADrainThatHasFailed(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("")
		w.leader.HandOver(w.life, 1)
		w.must(w.move(ip, 1))
		w.expect(time.Second, 1)
	})
}

func TestTheLastMemberKeepsAnAddressWhileItDrains(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("")
		w.change(func() { w.nodes[1].drain, w.nodes[2].drain, w.nodes[3].cut = true, true, true })
		w.expect(time.Minute, 1)
		w.change(func() { w.nodes[3].cut = false })
		w.expect(5*time.Second, 3)
	})
}

func TestAnAddressLeavesOnlyForAFitterNodeAndNotAtOnce(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("")
		w.change(func() {
			for _, n := range w.nodes[1:] {
				n.unready = []string{"s3"}
			}
		})
		w.expect(time.Minute, 1)
		w.change(func() { w.nodes[1].unready, w.nodes[3].unready = nil, nil })
		w.expect(time.Minute, 1)
		w.change(func() { w.nodes[1].unready = []string{"ssh"} })
		w.expect(unfitGrace-time.Second, 1)
		w.expect(5*time.Second, 3)
	})
}

func TestAddressesSpreadAlsoWhenTheirHolderDies(t *testing.T) {
	inWorld(t, func(w *world) {
		counts := func() (byNode [worldNodes + 1]int) {
			for i := range 6 {
				byNode[w.having(fmt.Sprint("192.0.2.", 10+i))]++
			}
			return byNode
		}
		for i := range 6 {
			w.must(w.add(fmt.Sprintf("192.0.2.%d/24", 10+i), ""))
		}
		time.Sleep(time.Second)
		if got := counts(); got != [...]int{0, 2, 2, 2} {
			t.Errorf("the nodes have %v addresses", got)
		}
		w.nodes[2].end(nil)
		time.Sleep(2 * leaseLength)
		if got := counts(); got != [...]int{0, 3, 0, 3} {
			t.Errorf("the survivors have %v addresses", got)
		}
	})
}

func TestAnAddressFollowsItsServiceButNotAnotherOwners(t *testing.T) {
	inWorld(t, func(w *world) {
		w.must(w.add(withBits, "db"))
		w.expect(time.Second, 0)
		w.serve(1000, 2)
		w.expect(time.Second, 2)
		w.serve(1000, 1, 2, 3)
		w.expect(time.Minute, 2)
		w.serve(1000) // the task starts again in its place
		w.expect(unfitGrace/2, 2)
		w.serve(1000, 3)
		w.expect(100*time.Millisecond, 3)
		if err := w.move(ip, 1); !errors.Is(err, dc.Invalid) {
			t.Errorf("a move to a node without a task gave %v", err)
		}
		w.serve(1001, 3)
		w.expect(unfitGrace+maxPause, 0)
		if got := w.problem(); !strings.Contains(got, "belongs to uid 1001") {
			t.Errorf("the problem is %q", got)
		}
		w.must(w.add(withBits, "db"))
		w.expect(time.Second, 3)
	})
}

func TestAnAddressStaysWithATaskThatIsUnlistedForAMoment(t *testing.T) {
	inWorld(t, func(w *world) {
		w.change(func() { w.nodes[1].taskRuns = true })
		w.serve(0, 1, 2)
		w.added("db")
		w.serve(0, 2)
		w.expect(unfitGrace/2, 1)
		w.change(func() { w.nodes[1].taskRuns = false })
		w.nodes[1].daemon().Notice()
		w.expect(100*time.Millisecond, 2)
	})
}

func TestAFailoverIsNotLateWhenTheLeaderDiesWithTheHolder(t *testing.T) {
	for wait := time.Duration(0); wait < 3*time.Second; wait += 250 * time.Millisecond {
		inWorld(t, func(w *world) {
			n := w.added("")
			n.end(nil)
			w.change(func() { n.cut = true })
			w.elect()
			time.Sleep(wait)
			w.change(func() { n.drain = true }) // which shifts the leader's steps
			w.expect(leaseLength-wait+wakeTimeout+100*time.Millisecond, 2)
		})
	}
}

func TestAMoveThatMeetsARestartIsCompleted(t *testing.T) {
	inWorld(t, func(w *world) {
		n := w.added("")
		h := n.daemon()
		n.end(nil)
		w.running.Go(func() { _ = w.move(ip, 2) })
		time.Sleep(100 * time.Millisecond)
		h.Suspend(w.life)
		w.expect(2*time.Second, 2)
	})
}

func TestALateReleaseOfAnEarlierDaemonDoesNotFreeTheAddress(t *testing.T) {
	inWorld(t, func(w *world) {
		n := w.added("")
		late := &pb.RenewRequest{
			Header: header(n.id), Run: 2, Reports: []*pb.Report{{Ip: ip, Epoch: w.records()[0].Epoch, Released: true}},
		}
		for range 2 {
			_, err := w.leader.Renew(w.life, late)
			w.must(err)
		}
		w.expect(time.Minute, n.id)
	})
}

func TestOnlyAdministratorsChangeAddressesAndOnlyAfterTheUpgrade(t *testing.T) {
	inWorld(t, func(w *world) {
		w.added("")
		user := &dcpb.Header{Principal: rpc.PrincipalHeader(dc.Principal{UID: 1000, Node: 1})}
		_, renewal := w.leader.Renew(w.life, &pb.RenewRequest{Header: user})
		for _, err := range []error{
			admin(w, w.leader.Add, &pb.AddRequest{Header: user, Address: "192.0.2.11/24"}),
			admin(w, w.leader.Move, &pb.MoveRequest{Header: user, Ip: ip, Node: "n2"}),
			admin(w, w.leader.Remove, &pb.RemoveRequest{Header: user, Ip: ip}),
			renewal,
		} {
			if !errors.Is(err, dc.Denied) {
				t.Errorf("a user got %v", err)
			}
		}
		w.leader.cfg.Formats = dc.NewFormats(func(dc.Format) error { return dc.Errorf(dc.Unsupported, "", "", "old") })
		if err := w.add("192.0.2.11/24", ""); !errors.Is(err, dc.Unsupported) {
			t.Errorf("before the upgrade is finalized: %v", err)
		}
	})
}

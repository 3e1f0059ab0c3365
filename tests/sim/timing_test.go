package sim

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

const (
	// suspicion and pulse are the defaults of consensus.Timing: Election, and the time between two heartbeats.
	suspicion, pulse = 1500 * time.Millisecond, 750 * time.Millisecond
	// watchTick is how late a host may notice that a timeout has passed.
	watchTick = 250 * time.Millisecond
)

// inWorlds runs a test for some seeds, each in a group that has had a leader for a while.
func inWorlds(t *testing.T, seeds uint64, test func(t *testing.T, w *world)) {
	for seed := range seeds {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, seed, mutation{})
			defer w.killAll(nil)
			defer w.net.heal()
			if _, ok := w.commitWithin(time.Minute); !ok {
				t.Fatal("there is no first leader")
			}
			time.Sleep(time.Minute + time.Duration(w.rng.Int64N(int64(pulse))))
			test(t, w)
		})
	}
}

// leaders lists the nodes that are ready to lead, except those given.
func (w *world) leaders(except ...dc.NodeID) []dc.NodeID {
	return slices.DeleteFunc(w.nodes(), func(n dc.NodeID) bool {
		p := w.process(n)
		return p == nil || !p.group.IsLeader() || slices.Contains(except, n)
	})
}

// commitWithin tells how long it takes until some leader, except those given, commits an entry.
func (w *world) commitWithin(limit time.Duration, except ...dc.NodeID) (took time.Duration, ok bool) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for began := time.Now(); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		for _, n := range w.leaders(except...) {
			if w.process(n).group.AnnounceCommit(ctx) == nil {
				return time.Since(began), true
			}
		}
	}
	return limit, false
}

// keepBusy has a leader commit entries until stop is called.
func (w *world) keepBusy(leader dc.NodeID) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	g, done := w.process(leader).group, make(chan struct{})
	go func() {
		defer close(done)
		for sleep(ctx, 50*time.Millisecond) == nil {
			_ = g.AnnounceCommit(ctx) // the tests look at the terms
		}
	}()
	return func() { cancel(); <-done }
}

func (w *world) freeze(nodes ...dc.NodeID) {
	w.net.set(func() {
		for _, n := range nodes {
			w.net.paused[n] = make(chan struct{})
		}
	})
}

func (w *world) term(n dc.NodeID) dc.Term {
	_, term := w.process(n).group.Leader()
	return term
}

func TestAShortPauseDeposesNobody(t *testing.T) {
	for name, paused := range map[string]func(leader dc.NodeID) []dc.NodeID{
		"all":           func(dc.NodeID) []dc.NodeID { return []dc.NodeID{1, 2, 3} },
		"the leader":    func(n dc.NodeID) []dc.NodeID { return []dc.NodeID{n} },
		"a follower":    func(n dc.NodeID) []dc.NodeID { return []dc.NodeID{n%3 + 1} },
		"the followers": func(n dc.NodeID) []dc.NodeID { return []dc.NodeID{n%3 + 1, (n+1)%3 + 1} },
	} {
		t.Run(name, func(t *testing.T) {
			inWorlds(t, 2, func(t *testing.T, w *world) {
				leader := w.leaders()[0]
				term := w.term(leader)
				for i := range 40 {
					if i == 30 {
						defer w.keepBusy(leader)()
					}
					w.freeze(paused(leader)...)
					time.Sleep(suspicion - 50*time.Millisecond)
					w.net.heal()
					time.Sleep(time.Second + time.Duration(w.rng.Int64N(int64(2*time.Second))))
					if !slices.Equal(w.leaders(), []dc.NodeID{leader}) || w.term(leader) != term {
						t.Fatalf("after pause %d the leaders are %v in term %d, want %v in term %d",
							i, w.leaders(), w.term(leader), leader, term)
					}
				}
			})
		})
	}
}

// A split vote may take another round, so the median counts. The time is virtual.
func TestAFailedLeaderIsReplacedWithinTheTimeouts(t *testing.T) {
	const election = 100 * time.Millisecond
	for name, c := range map[string]struct {
		fail  func(*world, dc.NodeID)
		limit time.Duration
	}{
		"killed": {func(w *world, n dc.NodeID) { w.kill(n, nil) }, suspicion + watchTick + election},
		"frozen": {func(w *world, n dc.NodeID) { w.freeze(n) }, pulse + suspicion + watchTick + election},
	} {
		var all []time.Duration
		inWorlds(t, 41, func(t *testing.T, w *world) {
			leader := w.leaders()[0]
			c.fail(w, leader)
			took, ok := w.commitWithin(time.Minute, leader)
			if all = append(all, took); !ok {
				t.Errorf("%s: no successor", name)
			}
		})
		slices.Sort(all)
		if median := all[len(all)/2]; median > c.limit {
			t.Errorf("%s: the median is %v, want at most %v; all: %v", name, median, c.limit, all)
		}
	}
}

func TestAnOverloadedGroupSettlesAndThenRecovers(t *testing.T) {
	inWorlds(t, 5, func(t *testing.T, w *world) {
		w.net.set(func() { w.net.slow = 4 * time.Second }) // each way, so a call takes up to 8 s
		time.Sleep(3 * time.Minute)
		committed := 0
		for range 20 {
			if _, ok := w.commitWithin(15 * time.Second); ok {
				committed++
			}
		}
		if committed < 15 {
			t.Errorf("%d of 20 entries were committed in time, want 15 or more", committed)
		}

		w.net.heal()
		time.Sleep(5 * time.Minute)
		leader := w.leaders()[0]
		w.freeze(leader)
		if _, ok := w.commitWithin(6*suspicion, leader); !ok {
			t.Error("the timeouts are still long")
		}
	})
}

func TestAGroupWithoutAMajorityDoesNotBackOff(t *testing.T) {
	inWorlds(t, 5, func(t *testing.T, w *world) {
		w.net.set(func() { w.net.loss = 1 })
		time.Sleep(5*time.Minute + rand.N(time.Minute))
		w.net.heal()
		if _, ok := w.commitWithin(6 * suspicion); !ok {
			t.Error("there is no leader soon after the partition")
		}
	})
}

package sim

import (
	"context"
	"errors"
	"os"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"missingos/tests/internal/order"
)

const (
	shortSchedules = 100 // with -short
	schedules      = 2000
	longSchedules  = 25_000 // new ones, which DC_LONG adds
	depositions    = 30
	// Every seed that is a multiple of stormEvery is a storm, in which a fault meets what those before it have left.
	stormEvery = 25
)

// A shape is how long, in virtual time, new faults begin, and how many callers meet them.
type shape struct {
	faultsFor time.Duration
	callers   int
}

var (
	storm = shape{20 * time.Second, 8}
	gust  = shape{time.Nanosecond, 4} // one fault, or two at once
)

func shapeOf(seed uint64) shape {
	if seed%stormEvery == 0 {
		return storm
	}
	return gust
}

// simulate runs one schedule and gives what was wrong with it.
func simulate(t *testing.T, seed uint64, s shape, mut mutation, kinds []fault) error {
	t.Helper()
	var bad error
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, seed, mut)
		h := &history{acked: map[string]int{}, tried: map[string]bool{}}
		ctx, cancel := context.WithCancel(context.Background())
		done := w.clients(ctx, s.callers, h)
		for start := time.Now(); !h.begun() && time.Since(start) < time.Minute; {
			time.Sleep(100 * time.Millisecond)
		}
		w.storm(s.faultsFor, kinds)
		cancel()
		done.Wait()
		list, err := w.converge()
		w.killAll(nil)
		if bad = err; bad == nil {
			bad = h.checkAppends(list)
		}
		if bad == nil {
			bad = h.checkRegisters()
		}
		if len(h.acked) == 0 {
			t.Errorf("nothing was acknowledged")
		}
	})
	return bad
}

func TestSchedules(t *testing.T) {
	switch s := os.Getenv("DC_SIM_SEED"); {
	case s != "":
		seed, err := strconv.ParseUint(s, 10, 64)
		if err != nil {
			t.Fatalf("DC_SIM_SEED: %v", err)
		}
		runSchedules(t, seed, 1)
	case os.Getenv("DC_LONG") != "":
		runSchedules(t, 1, schedules)
		runSchedules(t, uint64(time.Now().UnixNano()), longSchedules)
	case testing.Short():
		runSchedules(t, 1, shortSchedules)
	default:
		runSchedules(t, 1, schedules)
	}
}

func runSchedules(t *testing.T, first, n uint64) {
	for seed := first; seed < first+n; seed++ {
		if err := simulate(t, seed, shapeOf(seed), mutation{}, faults); err != nil {
			t.Errorf("DC_SIM_SEED=%d: %v", seed, err)
		}
	}
}

// The simulation must notice what it is for: each of these faults in the code under test is found by the short schedules alone.
func TestTheSimulationBites(t *testing.T) {
	for _, c := range []struct {
		name  string
		mut   mutation
		kinds []fault
	}{
		{"reads confirmed by raft's VerifyLeader", mutation{verifyLeader: true}, []fault{deposition}},
		{"commands without request ids", mutation{noDedupe: true}, faults},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := uint64(1); seed <= 2*shortSchedules; seed++ {
				if err := simulate(t, seed, gust, c.mut, c.kinds); err != nil && !errors.Is(err, order.ErrUndecided) {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Errorf("not found in %d schedules", 2*shortSchedules)
		})
	}
}

// The counter-example's own schedule finds nothing in the code as it is.
func TestDepositions(t *testing.T) {
	for seed := uint64(1); seed <= depositions; seed++ {
		if err := simulate(t, seed, storm, mutation{}, []fault{deposition}); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
}

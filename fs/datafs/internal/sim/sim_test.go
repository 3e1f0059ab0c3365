package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

const (
	gateSeeds     = 800
	databaseSeeds = 200
	maxFailures   = 20
)

func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1) // in virtual time, two goroutines are rarely ready at once
	debug.SetGCPercent(800)
	if unix.Access("/dev/shm", unix.W_OK) == nil { // the block stores sync their files
		_ = os.Setenv("TMPDIR", "/dev/shm")
	}
	m.Run()
}

func TestRandomCallsUnderFaults(t *testing.T) { search(t, gateSeeds, run) }

func TestDatabasesUnderFaults(t *testing.T) { search(t, databaseSeeds, runDatabase) }

// In these runs one fault is left to the next daemon while another begins the turn.
func TestARestartEndsAlthoughAFaultWaitsForTheNextDaemon(t *testing.T) {
	for _, seed := range []uint64{3943694191, 4067329658, 1322215157} {
		synctest.Test(t, func(t *testing.T) { runDatabase(t, seed) })
	}
}

// In this run a node drops the pages of a file whose attributes it has not got back since its restart.
func TestADropTellsTheKernelNoSizeThatIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { runDatabase(t, 517125778) })
}

// search runs the first seeds, or those that the environment asks for.
func search(t *testing.T, seeds uint64, run func(*testing.T, uint64)) {
	failures, failFast := 0, flag.Lookup("test.failfast").Value.String() == "true"
	try := func(seed uint64) {
		if !t.Run(fmt.Sprint(seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { run(t, seed) }) }) {
			if failures++; failures == maxFailures || failFast {
				t.FailNow()
			}
		}
	}
	if text := os.Getenv("DC_SIM_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		try(seed)
	} else if length := searchTime(t); length > 0 {
		for began := time.Now(); time.Since(began) < length; {
			try(uint64(rand.Uint32()))
		}
	} else {
		for seed := range seeds {
			try(seed)
		}
	}
}

// searchTime tells for how long new seeds are to be tried.
func searchTime(t *testing.T) time.Duration {
	if text := os.Getenv("DC_SIM_TIME"); text != "" {
		length, err := time.ParseDuration(text)
		if err != nil {
			t.Fatal(err)
		}
		return length
	} else if os.Getenv("DC_LONG") != "" {
		return 2 * time.Minute
	}
	return 0
}

func run(t *testing.T, seed uint64) {
	d := newDice(seed)
	w := newWorld(t, newPlan(d), d)
	var err error
	if w.plan.disk {
		err = w.useDisk(d)
	} else {
		err = w.useFile(d)
	}
	if err != nil {
		t.Errorf("%v\n\nplan: %+v\n%vrepeat it with DC_SIM_SEED=%d and -count 20", err, w.plan, w.history, seed)
	}
}

package survive

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/dc/file"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
	"missingos/tests/internal/evidence"
)

var faults = []daemons.Fault{
	daemons.QuickKill, daemons.LongKill, daemons.Restart, daemons.ShortPause, daemons.LongPause, daemons.ShortCut,
	daemons.LongCut, daemons.Full, daemons.AllFull,
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func setting(t *testing.T, name string, normal, long int) int {
	if text := os.Getenv(name); text != "" {
		n, err := strconv.Atoi(text)
		must(t, err)
		return n
	} else if os.Getenv("DC_LONG") != "" {
		return long
	}
	return normal
}

// A step is a fault under a workload.
type step struct {
	fault daemons.Fault
	workload
}

// round has each fault once, and the quick crash, which is the likeliest to go unnoticed, a second time while idle.
func round(r *rand.Rand, first bool) []step {
	steps := []step{{daemons.QuickKill, workloads[0]}}
	for _, i := range r.Perm(len(faults)) {
		w := pick(r, workloads...)
		if first {
			w = pick(r, workloads[1:]...)
		}
		steps = append(steps, step{faults[i], w})
	}
	return steps
}

func TestProgramsLoseNoCommit(t *testing.T) {
	survive(t, binaries.Real, func(r *rand.Rand) []*program {
		single := []*program{postgres(t, r), sqlite(t, "delete", 7001), sqlite(t, "wal", 7002), redis(r)}
		return append(single, sharedPrograms(t)...)
	})
}

// survive runs programs on a new cluster until each has met its faults.
func survive(t *testing.T, scale binaries.Scale, choose func(*rand.Rand) []*program) *daemons.Cluster {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("it waits for leases, and needs root")
	}
	seed := setting(t, "DC_SURVIVE_SEED", 1, rand.IntN(1e9))
	wanted := setting(t, "DC_SURVIVE_FAULTS", 1+len(faults), 30)
	t.Logf("DC_SURVIVE_SEED=%d", seed)
	evidence.Seed(t, "DC_SURVIVE_SEED="+strconv.Itoa(seed))
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	chosen := regexp.MustCompile(os.Getenv("DC_SURVIVE_PROGRAMS"))
	programs := slices.DeleteFunc(choose(r), func(p *program) bool { return !chosen.MatchString(p.name) })
	c := daemons.Start(t, scale, os.Getenv("DC_SURVIVE_BIN"))
	var services []*service
	for _, p := range programs {
		s := &service{program: p, c: c, acknowledged: map[int]bool{}}
		s.start()
		services = append(services, s)
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("%s:\n%s", s.name, s.history())
			}
		})
	}
	for _, s := range services {
		c.Await(s.name+" to start", func() error {
			return s.with(func(conn *session) error { return conn.do(s.schema) })
		})
	}
	steps := round(r, true)
	for number := uint64(1); ; number++ {
		next := slices.MinFunc(services, func(a, b *service) int { return cmp.Compare(a.faults, b.faults) })
		if next.faults >= wanted {
			break
		}
		if len(steps) == 0 {
			steps = round(r, false)
		}
		runStep(c, services, steps[0], int(next.node.Load()), rand.New(rand.NewPCG(uint64(seed), number)))
		steps = steps[1:]
	}
	for _, s := range services {
		s.finish()
		t.Logf("%s: %d faults on its node, %d commits", s.name, s.faults, len(s.acknowledged))
	}
	return c
}

func runStep(c *daemons.Cluster, services []*service, st step, node int, r *rand.Rand) {
	ctx, stop := context.WithCancel(c.T.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	stopClients := map[*service]context.CancelFunc{}
	begin := func(s *service, w workload) {
		ctx, cancel := context.WithCancel(ctx)
		stopClients[s] = cancel
		var begun atomic.Bool
		for range w.clients {
			own := rand.New(rand.NewPCG(r.Uint64(), 0))
			clients.Go(func() { s.work(ctx, w, own, func() { begun.Store(true) }) })
		}
		c.Await("a commit of "+s.name, func() error {
			if !begun.Load() {
				return errors.New("none was acknowledged")
			}
			return nil
		})
	}
	for _, s := range services {
		if s.layout.stationary() {
			s.node.Store(int32(node))
		}
		if s.layout != "" {
			begin(s, st.shared())
		}
	}
	if st.idle {
		exposeLocks(c)
	}
	// PostgreSQL is the first of the services and starts last, so that its buffered writes are fresh at the fault.
	for _, s := range slices.Backward(services) {
		if s.layout == "" {
			begin(s, st.workload)
		}
	}
	if !st.idle {
		c.Last(r, 0.5, 2)
	}
	for _, s := range services {
		if int(s.node.Load()) == node {
			s.faults++
		}
	}
	began := time.Now()
	c.T.Logf("%s: n%d is %s (%s)", began.Format(time.TimeOnly), node, st.fault.Name, st.workload.name)
	st.fault.Do(c, node, r)
	c.AwaitWhole()
	// Nothing else ends a host process that has lost its locks, and new ones are refused while it lives.
	for _, s := range services {
		if s.layout == onHost {
			stopClients[s]()
		}
	}
	// PostgreSQL comes last. Its recovery syncs a thousand files, which takes minutes beside the others' clients.
	for _, s := range slices.Backward(services) {
		s.verify(r)
		stopClients[s]()
	}
	if c.T.Failed() {
		c.T.FailNow()
	}
	c.T.Logf("all are back after %v", time.Since(began).Round(time.Second))
}

// exposeLocks has the locks of idle programs known to a leader that meets no fault. An election or a delegation would
// make their successors wait, and so hide a lock that outlives its holder.
func exposeLocks(c *daemons.Cluster) {
	c.Await("n1 to lead data/0", func() error {
		_, err := c.Dcctl(1, "group", "move", "data/0", "--leader", "n1")
		return err
	})
	time.Sleep(3 * file.DelegationIdle)
}

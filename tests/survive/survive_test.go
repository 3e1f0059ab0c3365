package survive

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// A fault happens to a node, and is over when do returns.
type fault struct {
	name string
	do   func(c *cluster, node int, r *rand.Rand)
}

// last lets a fault last between so many seconds. A node's lease is 10 s, and its tasks are killed after about 8.
func last(r *rand.Rand, least, most float64) {
	time.Sleep(time.Duration((least + r.Float64()*(most-least)) * float64(time.Second)))
}

func restart(sig syscall.Signal, least, most float64) func(*cluster, int, *rand.Rand) {
	return func(c *cluster, node int, r *rand.Rand) {
		c.stop(node, sig)
		last(r, least, most)
		c.start(node)
	}
}

func pause(least, most float64) func(*cluster, int, *rand.Rand) {
	return func(c *cluster, node int, r *rand.Rand) {
		c.signal(node, syscall.SIGSTOP)
		last(r, least, most)
		c.signal(node, syscall.SIGCONT)
	}
}

func cutOff(least, most float64) func(*cluster, int, *rand.Rand) {
	return func(c *cluster, node int, r *rand.Rand) {
		c.cut(node, true)
		last(r, least, most)
		c.cut(node, false)
	}
}

var (
	quickKill = fault{"killed and restarted at once", restart(syscall.SIGKILL, 0, 0.5)}
	faults    = []fault{
		quickKill,
		{"killed and restarted late", restart(syscall.SIGKILL, 6, 16)},
		{"stopped and restarted", restart(syscall.SIGTERM, 0, 2)},
		{"paused briefly", pause(2, 6)},
		{"paused beyond its lease", pause(11, 17)},
		{"cut off briefly", cutOff(2, 6)},
		{"cut off beyond its lease", cutOff(11, 17)},
		{"filled", func(c *cluster, node int, r *rand.Rand) {
			defer c.fill(node, pick[int64](r, 0, 10<<20))()
			last(r, 6, 12)
		}},
		{"filled, and so are the others", func(c *cluster, _ int, r *rand.Rand) {
			for node := 1; node <= nodes; node++ {
				defer c.fill(node, 100<<20)()
			}
			last(r, 4, 8)
		}},
	}
)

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
	fault
	workload
}

// round has each fault once, and the quick crash, which is the likeliest to go unnoticed, a second time while idle.
func round(r *rand.Rand, first bool) []step {
	steps := []step{{quickKill, workloads[0]}}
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
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("it waits for leases, and needs root")
	}
	seed := setting(t, "DC_SURVIVE_SEED", 1, rand.IntN(1e9))
	wanted := setting(t, "DC_SURVIVE_FAULTS", 1+len(faults), 30)
	t.Logf("DC_SURVIVE_SEED=%d", seed)
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	programs := []*program{postgres(t, r), sqlite(t, "delete", 7001), sqlite(t, "wal", 7002), redis(r)}
	c := startCluster(t)
	var services []*service
	for _, p := range programs {
		s := &service{program: p, c: c, acknowledged: map[int]bool{}}
		s.submit()
		services = append(services, s)
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("%s:\n%s", s.name, s.history())
			}
		})
	}
	for _, s := range services {
		c.await(s.name+" to start", func() error {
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
}

func runStep(c *cluster, services []*service, st step, node int, r *rand.Rand) {
	ctx, stop := context.WithCancel(c.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop()
	// PostgreSQL is the first of the services and starts last, so that its buffered writes are fresh at the fault.
	for _, s := range slices.Backward(services) {
		var begun atomic.Bool
		for range st.clients {
			own := rand.New(rand.NewPCG(r.Uint64(), 0))
			clients.Go(func() { s.work(ctx, st.workload, own, func() { begun.Store(true) }) })
		}
		c.await("a commit of "+s.name, func() error {
			if !begun.Load() {
				return errors.New("none was acknowledged")
			}
			return nil
		})
	}
	if !st.idle {
		last(r, 0.5, 2)
	}
	for _, s := range services {
		if int(s.node.Load()) == node {
			s.faults++
		}
	}
	began := time.Now()
	c.t.Logf("%s: n%d is %s (%s)", began.Format(time.TimeOnly), node, st.fault.name, st.workload.name)
	st.do(c, node, r)
	c.awaitWhole()
	for _, s := range services {
		s.verify(r)
	}
	c.t.Logf("all are back after %v", time.Since(began).Round(time.Second))
}

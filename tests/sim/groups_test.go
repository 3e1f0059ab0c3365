package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/consensus"
	"missingos/storage"
)

const (
	clientsPerGroup = 2
	// settleWithin is how long a group may take, without faults, to have a leader and its wanted voters. Raft waits up
	// to 10 s between attempts to reach a node that was away.
	settleWithin = 2 * time.Minute

	shortGroupSchedules = 1
	groupSchedules      = 2
	longGroupSchedules  = 12 // fixed ones, and as many random ones
)

// A groupPlan is all of a schedule but its seed.
type groupPlan struct {
	workloads []workload // one group for each
	faultsFor time.Duration
	only      []string // the names of the faults to choose from; nil for all
	flaw      flaw
}

var allGroups = groupPlan{workloads: workloads, faultsFor: 40 * time.Second}

// simulateGroups runs one schedule on a cluster. It gives how many replicas were erased, and the first violation.
func simulateGroups(t *testing.T, seed uint64, plan groupPlan) (erased int, bad error) {
	if err := startCompressors(); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, seed, plan)
		var background, clients sync.WaitGroup
		running, stop := context.WithCancel(context.Background())
		background.Go(func() { c.watchLeaders(running) })
		for _, g := range c.groups {
			rng := rand.New(rand.NewPCG(c.rng.Uint64(), 0))
			background.Go(func() { c.reconcile(running, g, rng) })
		}
		calling, hangUp := context.WithCancel(running)
		c.startClients(calling, &clients)
		kinds := slices.DeleteFunc(c.faultKinds(), func(f fault) bool {
			return plan.only != nil && !slices.Contains(plan.only, f.name)
		})
		if c.violation() == nil {
			c.storm(plan.faultsFor, kinds)
		}
		hangUp()
		clients.Wait()
		for _, g := range c.groups {
			if c.violation() == nil {
				c.check(c.finish(g))
			}
		}
		stop()
		background.Wait()
		c.killAll(nil)
		erased, bad = c.erased, c.wrong
	})
	return erased, bad
}

func (c *cluster) startClients(ctx context.Context, running *sync.WaitGroup) {
	for _, g := range c.groups {
		first := c.newClient(g, clientsPerGroup)
		for _, m := range g.setup {
			if _, ok := first.propose(m); !ok {
				c.check(fmt.Errorf("%s: the setup failed", g.name))
			}
		}
		for id := range clientsPerGroup {
			client := c.newClient(g, id)
			running.Go(func() { client.run(ctx) })
		}
	}
}

// finish checks a group after the faults have ended.
func (c *cluster) finish(g *realGroup) error {
	list, err := c.settle(g)
	if err == nil {
		err = g.seen.verify(list)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", g.name, err)
	}
	return nil
}

// settle waits until the group has a leader and its wanted voters, and takes a write. It then has the leader compare
// the SHA-256 of all rows and segment files of the replicas, and gives the list.
func (c *cluster) settle(g *realGroup) (list []string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	client := c.newClient(g, clientsPerGroup+1)
	for i := 0; sleep(ctx, 200*time.Millisecond) == nil; i++ {
		want, final := c.voters(g)
		_, r := c.leader(ctx, g)
		if r == nil || !final || !hasVoters(r.group.Status(), want) || !client.appendLine(i) {
			continue
		}
		compared, err := r.group.Compare(ctx)
		silent := func(r consensus.ComparedReplica) bool { return r.Err != nil }
		if err != nil || slices.ContainsFunc(compared.Replicas, silent) {
			continue
		}
		first := compared.Replicas[0]
		for _, other := range compared.Replicas {
			if !bytes.Equal(other.Sum, first.Sum) {
				return nil, fmt.Errorf("the replicas on %s and %s differ", first.Node, other.Node)
			}
		}
		err = r.shard.View(func(rd storage.Reader) error { list = g.list(rd); return nil })
		return list, err
	}
	return nil, fmt.Errorf("no leader with up-to-date voters %v after the faults:%s", settleWithin, c.describe(g))
}

func (c *cluster) describe(g *realGroup) string {
	var b strings.Builder
	want, _ := c.voters(g)
	fmt.Fprintf(&b, "\nwanted voters: %v", want)
	for _, n := range c.nodes() {
		if r := c.replica(c.process(n), g); r != nil {
			fmt.Fprintf(&b, "\n%s: %+v", n, r.group.Status())
		}
	}
	return b.String()
}

func TestSeveralGroups(t *testing.T) {
	switch s := os.Getenv("DC_SIM_SEED"); {
	case s != "":
		seed, err := strconv.ParseUint(s, 10, 64)
		if err != nil {
			t.Fatalf("DC_SIM_SEED: %v", err)
		}
		runGroupSchedules(t, seed, 1)
	case os.Getenv("DC_LONG") != "":
		runGroupSchedules(t, 1, longGroupSchedules)
		runGroupSchedules(t, uint64(time.Now().UnixNano()), longGroupSchedules)
	case testing.Short():
		runGroupSchedules(t, 1, shortGroupSchedules)
	default:
		runGroupSchedules(t, 1, groupSchedules)
	}
}

func runGroupSchedules(t *testing.T, first, n uint64) {
	total := 0
	for seed := first; seed < first+n; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { // with -v, this names the seed of a panic too
			erased, err := simulateGroups(t, seed, allGroups)
			if total += erased; err != nil {
				t.Errorf("DC_SIM_SEED=%d: %v", seed, err)
			}
		})
	}
	if t.Logf("%d replicas were erased", total); total == 0 && n >= groupSchedules {
		t.Error("the schedules do not change any members")
	}
}

// Each check of the simulation must be able to fail: these flaws are found, and by the check that is meant for them.
func TestSeveralGroupsFailWithoutAProtection(t *testing.T) {
	for _, c := range []struct {
		name   string
		flaw   flaw
		faults []string
		want   string // a regular expression
	}{
		{"request ids", flaw{noRequestIDs: true}, []string{"slow", "isolate"}, "is there twice"},
		{"read barrier", flaw{noReadBarrier: true}, []string{"nothing"}, "not linearizable"},
		{"checkpoints", flaw{noCheckpoints: true}, []string{"snapshot, then power cut"}, "lost|acknowledged|differ"},
		{"clock of the log", flaw{ownClocks: true}, []string{"nothing"}, "replicas on .* differ"},
		{"single founder", flaw{alwaysBootstrap: true}, []string{"nothing"}, "two leaders in term"},
	} {
		t.Run(c.name, func(t *testing.T) {
			plan := groupPlan{workloads: workloads[:1], faultsFor: 10 * time.Second, only: c.faults, flaw: c.flaw}
			var seen []error
			for seed := uint64(1); seed <= 200; seed++ {
				_, err := simulateGroups(t, seed, plan)
				if err != nil && regexp.MustCompile(c.want).MatchString(err.Error()) {
					t.Logf("seed %d: %v", seed, err)
					return
				}
				seen = append(seen, err)
			}
			t.Errorf("no schedule failed with %q: %v", c.want, seen)
		})
	}
}

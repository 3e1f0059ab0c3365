package model

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/daemons"
)

// A feature is something that a run may or may not use. Files, rows, expiry, appends, modes, an exclusive volume,
// long-lived descriptors, cached datasets, old files, sidecars, SSH and a rolling restart are in every run.
type feature string

const (
	snapshots    feature = "snapshots"
	clones       feature = "clones"
	trash        feature = "trash"
	quotas       feature = "quotas"
	writeBack    feature = "write-back"
	replicas     feature = "replicas"
	groups       feature = "several groups"
	indexes      feature = "indexes"
	transactions feature = "transactions"
	queues       feature = "queues"
	locks        feature = "locks"
	policy       feature = "policy"
	backup       feature = "backup"
)

var (
	allFeatures = []feature{
		snapshots, clones, trash, quotas, writeBack, replicas, groups, indexes, transactions, queues, locks, policy,
		backup,
	}
	allFaults = []daemons.Fault{
		daemons.QuickKill, daemons.LongKill, daemons.AllKilled, daemons.Restart, daemons.ShortPause, daemons.LongPause,
		daemons.ShortCut, daemons.LongCut, daemons.NoCallsIn, daemons.NoCallsOut, daemons.Full, daemons.AllFull,
	}
)

// ciSeeds are those of make test-all. tests/internal/suite reads them from this line.
var ciSeeds = []uint64{31, 32, 74}

const faultsPerRun = 6

// A plan is what a seed chooses for the whole run.
type plan struct {
	seed     uint64
	scale    binaries.Scale
	features []feature
	rounds   []round
}

// A round is a fault, and what happens beside it.
type round struct {
	fault  daemons.Fault
	node   int
	moves  bool // of leaders, slots and ranges
	backup bool
	hurry  bool // the next fault comes before the cluster has recovered
}

func (r round) fills() bool {
	return r.fault.Name == daemons.Full.Name || r.fault.Name == daemons.AllFull.Name
}

func newPlan(seed uint64) plan {
	r := rand.New(rand.NewPCG(seed, 0))
	p := plan{seed: seed, scale: pick(r, binaries.Real, binaries.Fast, binaries.Fast, binaries.Fast)}
	for _, f := range allFeatures {
		if r.IntN(4) > 0 {
			p.features = append(p.features, f)
		}
	}
	for i, fault := range r.Perm(len(allFaults))[:faultsPerRun] {
		p.rounds = append(p.rounds, round{
			fault: allFaults[fault], node: 1 + r.IntN(daemons.Nodes),
			moves: r.IntN(2) == 0, hurry: r.IntN(5) == 0 && i < faultsPerRun-1,
		})
	}
	p.rounds[1+r.IntN(faultsPerRun-1)].backup = p.has(backup)
	lost := daemons.DiskMissing
	if p.losesDisk() {
		lost = daemons.DiskReplaced
	}
	p.rounds = append(p.rounds, round{fault: lost, node: 1 + r.IntN(daemons.Nodes), moves: r.IntN(2) == 0})
	if p.codes() {
		p.rounds = append(p.rounds, round{fault: declaredDead, node: 1 + r.IntN(daemons.Nodes)})
	}
	return p
}

// codes tells whether the run has erasure coding, and the two further nodes for it. The other runs keep three nodes,
// where each fault hits every group and no copy has anywhere else to go.
func (p plan) codes() bool { return p.seed%3 != 2 }

// losesDisk tells whether a disk is lost for good. No file may then have only one copy.
func (p plan) losesDisk() bool { return p.seed%2 == 0 }

func (p plan) has(f feature) bool { return slices.Contains(p.features, f) }

func (p plan) String() string {
	return fmt.Sprintf("DC_MODEL_SEED=%d: timeouts divided by %d, erasure coding %t, features %q",
		p.seed, p.scale, p.codes(), p.features)
}

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// A new feature or fault changes what the seeds choose, so ciSeeds may have to change with it.
func TestTheSeedsOfCICoverEverything(t *testing.T) {
	for _, missing := range uncovered(ciSeeds) {
		t.Errorf("no seed of CI has %s", missing)
	}
}

func uncovered(seeds []uint64) []string {
	wanted := []string{"all features", "real timeouts", "short timeouts", "moves", "overlapping faults"}
	wanted = append(wanted, daemons.DiskMissing.Name, daemons.DiskReplaced.Name, "erasure coding", "three nodes")
	for _, fault := range allFaults {
		wanted = append(wanted, fault.Name)
	}
	has := map[string]bool{}
	note := func(what string, there bool) { has[what] = has[what] || there }
	for _, seed := range seeds {
		p := newPlan(seed)
		note("all features", len(p.features) == len(allFeatures))
		note("erasure coding", p.codes())
		note("three nodes", !p.codes())
		note("real timeouts", p.scale == binaries.Real)
		note("short timeouts", p.scale == binaries.Fast)
		for _, r := range p.rounds {
			note(r.fault.Name, true)
			note("moves", r.moves)
			note("overlapping faults", r.hurry)
		}
	}
	return slices.DeleteFunc(wanted, func(what string) bool { return has[what] })
}

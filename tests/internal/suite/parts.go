package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// A part is a target of the Makefile that runs tests. The Makefile has its flags.
type part string

const (
	core     part = "test-core" // of make test, which needs only Go and FUSE
	tour     part = "test-tour" // of make test too; the Makefile names its tests
	packages part = "test-packages"
	s3       part = "test-s3"
	race     part = "test-race"
	daemons  part = "test-daemons" // real daemons under faults, which spend much of their time waiting
	script   part = "test-script"  // the same, with `dcctl local up`
	model    part = "test-model"   // its many clients would starve the daemons of other tests
	keys     part = "test-keys"    // keeps two processors busy, and would starve the daemons of the scripts
	quiet    part = "test-quiet"   // counts the calls that short leases save, which needs an idle machine
)

func (p part) quick() bool { return p == core || p == tour }

var (
	corePackages = []string{
		"storage/machine/...", "scheduler", "scheduler/jobspec", "srv/kv", "srv/lock", "srv/topic", "srv/job", "srv/meta",
		"tests/golden", "tests/compat",
	}
	// Goroutines meet in these packages, except in the pure ones.
	racePackages = []string{"fs/...", "scheduler/...", "storage/...", "consensus/...", "srv/...", "cmd/dc-ssh/..."}
	purePackages = []string{"storage/machine/...", "storage/text", "srv/dc/jsonfield", "scheduler", "scheduler/jobspec"}
)

// A run is a test in one part. Some tests run both with the race detector and without it.
type run struct {
	*test
	part part
	env  []string
}

// plainPart returns the part that can run the test without the race detector, or "".
func (t *test) plainPart() part {
	switch {
	case t.tag == "" && t.module == "cmd/dc-s3":
		return s3
	case t.tag != "" || t.module != ".":
		return ""
	case t.in(corePackages...):
		return core
	case t.in("tests/script") && t.name == "TestFaults/leader":
		return tour
	case t.in("tests/model") && strings.HasPrefix(t.name, "TestModel/"):
		return model
	case t.in("tests/survive", "tests/model", "tests/linear", "tests/upgrade", "tests/same", "tests/age",
		"tests/floating",
		"tests/fleet"):
		return daemons
	case t.in("tests/etcd") && strings.HasPrefix(t.name, "TestAFullKeySpace"):
		return keys
	case t.in("tests/script", "tests/chaos", "tests/backup", "tests/kafka", "tests/etcd", "tests/plain"):
		return script
	case t.in("tests/trips"):
		return quiet
	}
	return packages
}

func (s *suite) raced(t *test, long bool) bool {
	return t.in(racePackages...) && !t.in(purePackages...) &&
		!s.raceSkip.MatchString(t.name) && (long || !s.raceLong.MatchString(t.name))
}

// runs returns the runs of a test. The race detector checks fewer cases of a property, so it does not replace the plain
// run of those.
func (t *test) runs(raced bool, env []string) (runs []run) {
	plain := t.plainPart()
	if plain == "" {
		return nil
	}
	if raced {
		runs = append(runs, run{t, race, env})
	}
	if !raced || t.property || plain == core {
		runs = append(runs, run{t, plain, env})
	}
	return runs
}

// allRuns is what make test and make test-all run together.
func (s *suite) allRuns(long bool) (runs []run) {
	for _, t := range s.tests {
		runs = append(runs, t.runs(s.raced(t, long), nil)...)
		if t.in("tests/compat") { // make test skips most of it without root or clients
			runs = append(runs, run{test: t, part: packages})
		}
	}
	return runs
}

func (s *suite) selectRuns(selection string) ([]run, error) {
	switch selection {
	case "", "long":
		return s.allRuns(selection == "long"), nil
	case "gate":
		return s.gateRuns(), nil
	}
	var k, n int
	if _, err := fmt.Sscanf(selection+"\n", "%d/%d\n", &k, &n); err != nil || k < 1 || k > n {
		return nil, fmt.Errorf("%q is not a shard: use K/N with K from 1 to N, such as 1/3", selection)
	}
	return shard(s.allRuns(false), k, n), nil
}

// smallPackage is the number of tests below which linking a package in every shard costs more than running it.
const smallPackage = 20

// shard returns every nth test of each part. Neighbors in the source tend to cost the same, so the shards do too.
func shard(runs []run, k, n int) []run {
	runs = slices.DeleteFunc(runs, func(r run) bool { return r.part.quick() })
	var chosen []run
	next := 0
	for _, pkg := range byPackage(runs) {
		size := 1
		if len(pkg) < smallPackage && !pkg[0].in("tests/...") {
			size = len(pkg)
		}
		for unit := range slices.Chunk(pkg, size) {
			if next%n == k-1 {
				chosen = append(chosen, unit...)
			}
			next++
		}
	}
	return chosen
}

// byPackage groups runs by part and package. In each part the packages with the most tests come first, so that the part
// does not end with one slow package.
func byPackage(runs []run) (groups [][]run) {
	for _, r := range runs {
		i := slices.IndexFunc(groups, func(g []run) bool { return g[0].dir == r.dir && g[0].part == r.part })
		if i < 0 {
			i, groups = len(groups), append(groups, nil)
		}
		groups[i] = append(groups[i], r)
	}
	slices.SortStableFunc(groups, func(a, b []run) int { return cmp.Or(cmp.Compare(a[0].part, b[0].part), len(b)-len(a)) })
	return groups
}

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/ctl"
	"missingos/ctl/local"
)

// A build is a version of our programs, with a cluster of its own.
type build struct {
	*bench // whose first store is that cluster
	name   string
}

const baselineName = "baseline"

// A contender is a build or a reference that is ready for a load.
type contender struct {
	name  string
	round func() ([]float64, error) // gives the load's figures, or the first of them
}

// A comparison collects the contenders of one load.
type comparison struct {
	contenders []contender
	cleanups   []func() error
}

func (c *comparison) add(name string, round func() ([]float64, error)) {
	c.contenders = append(c.contenders, contender{name, round})
}

func (c *comparison) atEnd(cleanup func() error) { c.cleanups = append(c.cleanups, cleanup) }

// A speedLoad adds contenders for each build, and for a reference if it has one.
type speedLoad struct {
	name      string
	figures   []string
	ours      func(context.Context, build, *comparison) error
	reference func(context.Context, *bench, *comparison) error
}

var (
	rateAndTail  = []string{"per second", "p99, ms", "servers' CPU, µs each"}
	oneAndMany   = []string{"1 caller, per second", "16 callers, per second", "16 callers over 1"}
	secondPasses = []string{"from the disk, MiB/s", "from memory, MiB/s", "reads of blocks"}
)

// Overwrites come last, because their compaction goes on for a while.
var speedLoads = []speedLoad{
	{"cached-read", callCosts, readCachedFiles, nil},
	{"create-file", callCosts, createSmallFiles, nil},
	rowOverwrites("put-alone", 1, writePlainly),
	rowOverwrites("put-together", rowCallers, writePlainly),
	rowOverwrites("put-from-go", rowCallers, putFile),
	{"get-together", callCosts, readManyRows, readManyEtcdKeys},
	{"get-from-go", []string{"per second"}, readRowsInTasks, readManyEtcdKeys},
	{"first-change", changeFigures, changeCachedFiles, nil},
	{"rows", rateAndTail, createRows, createEtcdKeys},
	{"files", oneAndMany, createFiles, nil},
	{"puts", oneAndMany, createObjects, nil},
	{"stream", []string{"MiB/s"}, streamToMount, streamToDisk},
	{"random-read", []string{"KiB received for each", "per second"}, readAtRandom, nil},
	{"second-pass", secondPasses, rereadOnWorker, rereadOnDisk},
	{"leader-calls", []string{"calls for 1 GiB", "MiB/s"}, countLeaderCalls, nil},
	{"venv", venvFigures, venvOnWorker, venvOnDisk},
	{"pgbench", []string{"per second"}, pgbenchOnVolumes, pgbenchOnGluster},
	{"walk-memory", walkFigures, walkManyFiles, nil},
	{"overwrite", rateAndTail, overwritePages, overwriteEtcdKey},
}

// speed: synced writes, many creators and datasets, each beside its reference and beside the build of -baseline.
func speed(ctx context.Context, b *bench) (err error) {
	if os.Geteuid() != 0 {
		fmt.Println("speed: left out, for want of root")
		return nil
	}
	builds := []build{{b, "dcd"}}
	if b.baseline != "" {
		old := build{new(*b), baselineName}
		old.bin, old.tmp = b.baseline, filepath.Join(b.tmp, old.name)
		defer func() { err = errors.Join(err, old.shell(context.WithoutCancel(ctx), "dcctl local down")) }()
		if err := old.up(ctx); err != nil {
			return err
		}
		builds = append(builds, old)
	}
	for _, v := range builds {
		if err := errors.Join(os.Chmod(v.tmp, 0o755), v.pinLeader(ctx)); err != nil { // the mode is for PostgreSQL
			return err
		}
	}
	fmt.Printf("%-13s %-24s %-19s %9s  %s\n", "load", "figure", "", "median", "rounds, and ratio to the reference")
	for _, l := range speedLoads {
		if b.selected(l.name) {
			if err := b.compareBuilds(ctx, l, builds); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
	}
	return nil
}

func (b *bench) compareBuilds(ctx context.Context, l speedLoad, builds []build) (err error) {
	var c comparison
	defer func() {
		for _, cleanup := range slices.Backward(c.cleanups) {
			err = errors.Join(err, cleanup())
		}
	}()
	for _, v := range builds {
		if err := l.ours(ctx, v, &c); err != nil {
			return fmt.Errorf("%s: %w", v.name, err)
		}
	}
	if l.reference != nil {
		if err := l.reference(ctx, b, &c); err != nil {
			return err
		}
	}
	count := len(c.contenders)
	rounds := map[[2]int][]float64{} // by figure and contender
	for turn := range b.rounds * count {
		i := (turn + turn/count) % count
		unix.Sync()
		figures, err := c.contenders[i].round()
		if err := errors.Join(err, ctx.Err()); err != nil {
			return fmt.Errorf("%s: %w", c.contenders[i].name, err)
		}
		for f, figure := range figures {
			rounds[[2]int{f, i}] = append(rounds[[2]int{f, i}], figure)
		}
	}
	for f, figure := range l.figures {
		for i, who := range c.contenders {
			own, last := rounds[[2]int{f, i}], rounds[[2]int{f, count - 1}]
			if own == nil {
				continue
			}
			fmt.Printf("%-13s %-24s %-19s %9.1f  %.1f", l.name, figure, who.name, middle(own, 0.5), own)
			if (l.reference != nil || len(builds) > 1) && last != nil { // without a reference, the baseline is last
				fmt.Printf("  %.2f", middle(own, 0.5)/middle(last, 0.5))
			}
			fmt.Println()
		}
	}
	return nil
}

func (v build) cluster() *local.Cluster { return v.stores[0].(*missing).cluster }

// forUser returns the build for a load whose callers are the ordinary user.
func (v build) forUser() build {
	v.bench = new(*v.bench)
	v.asUser = true
	return v
}

// up starts the cluster with the build's own programs.
func (v build) up(ctx context.Context) error {
	if err := os.Mkdir(v.tmp, 0o755); err != nil {
		return err
	}
	if err := v.shell(ctx, `dcctl local up --nodes 3 --dir "$DC_DIR" --mount "$DC_MOUNT"`); err != nil {
		return err
	}
	cluster, err := ctl.LocalCluster(&ctl.Env{Dir: v.tmp + "/dcd"}, 0)
	if err != nil {
		return err
	}
	started := &missing{cluster: cluster}
	v.stores[0] = started
	return started.delay()
}

// pinLeader has the node of -leader lead /dc/data, so that the builds are compared with the same placement.
func (v build) pinLeader(ctx context.Context) error { return v.pinLeaderOf(ctx, "data/0") }

func (v build) pinLeaderOf(ctx context.Context, group string) error {
	if err := v.shell(ctx, fmt.Sprint("dcctl group move ", group, " --leader n", v.leader)); err != nil {
		return err
	}
	return untilReady(ctx, func() error {
		status, err := v.stores[0].(*missing).status(ctx)
		for _, g := range status.GetGroups() {
			if g.Name == group && int(g.Leader) == v.leader {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("node %d does not lead %s", v.leader, group))
	})
}

// shell runs a script with the programs of b.bin, which act on the first node.
func (b *bench) shell(ctx context.Context, script string, args ...string) error {
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-euc", script, "bash"}, args...)...)
	cmd.Env = append(os.Environ(),
		"PATH="+b.bin+":"+os.Getenv("PATH"), "DC_DIR="+b.tmp+"/dcd", "DC_MOUNT="+b.tmp+"/dcd/dc")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, strings.TrimSpace(string(out)))
	}
	return nil
}

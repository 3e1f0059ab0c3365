package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"missingos/tests/bench/internal/ordinary"
)

// warmLoadVariable makes this program run the warm load with that name, in the directory of its first argument.
const warmLoadVariable = "DC_BENCH_WARM"

// A place is where a warm load runs.
type place struct {
	name string
	dir  string
	task bool // it runs in a sandbox on node 1, where /dc/data is at dir
}

// warm compares reads of files that were read just before, in /dc/data, on the disk and in a null FUSE server. An
// ordinary user makes them.
func warm(ctx context.Context, b *bench) (err error) {
	if os.Geteuid() != 0 {
		fmt.Println("warm: left out, for want of root")
		return nil
	}
	root, disk := b.stores[0].(*missing).cluster.Mount(1), filepath.Join(b.tmp, "warm")
	null, unmount, err := b.mountNull(cacheAll)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unmount()) }()
	prepare := exec.CommandContext(ctx, "bash", "-euc", `mkdir -p "$1" "$2/data/warm/writeback"
		echo writeback on >"$2/data/warm/writeback/.dc/ctl"
		cp "/proc/$PPID/exe" "$2/data/warm/bench"`, "prepare", disk, root)
	if out, err := prepare.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	places := []place{
		{name: "disk", dir: disk},
		{name: "null FUSE", dir: null},
		{name: "mount", dir: root + "/data/warm"},
		{name: "write-back", dir: root + "/data/warm/writeback"},
		{name: "task", dir: root + "/data/warm", task: true},
	}
	fmt.Printf("%-34s %-10s %9s %19s  %-18s %s\n", "", "", "median", "lowest-highest", "to the disk", "to null FUSE")
	for _, l := range warmLoads {
		if b.selected(l.name) {
			if err := b.compareWarm(ctx, l, root, places); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
	}
	return nil
}

// compareWarm runs a load in all places in turns. The first two are the references.
func (b *bench) compareWarm(ctx context.Context, l warmLoad, root string, places []place) error {
	var lines []string
	rates := map[string][][]float64{} // by line, place and round
	for round := range b.rounds {
		for i, at := range places {
			name := fmt.Sprint(l.name, "-", i)
			if round == 0 {
				if err := b.prepareWarm(ctx, l, at.dir+"/"+name); err != nil {
					return fmt.Errorf("%s: %w", at.name, err)
				}
			}
			out, err := b.runWarm(ctx, l, root, at, name, round)
			if err != nil {
				return fmt.Errorf("%s: %w: %s", at.name, err, out)
			}
			for printed := bufio.NewScanner(bytes.NewReader(out)); printed.Scan(); {
				line, figure, _ := strings.Cut(printed.Text(), "\t")
				rate, err := strconv.ParseFloat(figure, 64)
				if err != nil {
					return fmt.Errorf("%s: the load has printed %q", at.name, printed.Text())
				}
				if rates[line] == nil {
					lines, rates[line] = append(lines, line), make([][]float64, len(places))
				}
				rates[line][i] = append(rates[line][i], rate)
			}
		}
	}
	for _, line := range lines {
		for i, r := range rates[line] {
			fmt.Printf("%-34s %-10s %9.1f %9.1f-%-9.1f  %-18s %s\n", line, places[i].name, middle(r, 0.5),
				slices.Min(r), slices.Max(r), roundRatios(r, rates[line][0]), roundRatios(r, rates[line][1]))
		}
	}
	return nil
}

// roundRatios gives the median and the range of the ratios of each round.
func roundRatios(rates, reference []float64) string {
	var ratios []float64
	for round, rate := range rates {
		ratios = append(ratios, rate/reference[round])
	}
	return fmt.Sprintf("%.2f (%.2f-%.2f)", middle(ratios, 0.5), slices.Min(ratios), slices.Max(ratios))
}

// prepareWarm saves time with write-back, where a place has that.
func (b *bench) prepareWarm(ctx context.Context, l warmLoad, dir string) error {
	if err := ordinary.Mkdir(dir); err != nil {
		return err
	}
	return ordinary.Run(func() error {
		return (&attempt{ctx: ctx, here: dir, tmp: b.home()}).sh("", `
			setting() { [[ ! -e .dc || $PWD = */writeback/* ]] || echo writeback $1 >.dc/ctl; }
			setting on; `+cmp.Or(l.prepare, ":")+`; sync .; setting off`)
	})
}

// runWarm runs one round in the directory name of a place, and returns what it has printed.
func (b *bench) runWarm(
	ctx context.Context, l warmLoad, root string, at place, name string, round int,
) (out []byte, _ error) {
	if !at.task {
		cmd := exec.CommandContext(ctx, "/proc/self/exe", at.dir+"/"+name, b.time.String(), strconv.Itoa(b.scale))
		cmd.Env = append(os.Environ(), warmLoadVariable+"="+l.name, "HOME="+b.home())
		err := ordinary.Run(func() (err error) {
			out, err = cmd.CombinedOutput()
			return err
		})
		return out, err
	}
	spec := fmt.Sprintf("memory: %dG\nconstraints: [node == n1]\nenv: {%s: %s}\n"+
		"command: [/dc/data/warm/bench, /dc/data/warm/%s, %s, '%d']\n",
		1+b.scale/8, warmLoadVariable, l.name, name, b.time, b.scale)
	return runJob(root, fmt.Sprint("warm-", name, "-", round), spec)
}

// runJob runs a spec without a name as the ordinary user, and returns what its task has printed.
func runJob(root, job, spec string) ([]byte, error) {
	submit := func() error { return os.WriteFile(root+"/jobs/new", []byte("name: "+job+"\n"+spec), 0) }
	if err := ordinary.Run(submit); err != nil {
		return nil, err
	}
	state, err := os.ReadFile(root + "/jobs/" + job + "/wait")
	if err == nil && !bytes.HasPrefix(state, []byte("succeeded")) {
		out, _ := os.ReadFile(root + "/jobs/" + job + "/tasks/0/stderr")
		return out, fmt.Errorf("the job has %s", bytes.TrimSpace(state))
	}
	out, failure := os.ReadFile(root + "/jobs/" + job + "/tasks/0/stdout")
	return out, errors.Join(err, failure)
}

package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
)

//go:embed jobs.sh
var jobsScript string

const arrayTasks = 1000

// A runner is a function of jobs.sh that runs /bin/true so many times.
type runner struct {
	function, what string
	needs          string // a program
	slow           bool   // one round is enough
}

var runners = []runner{
	{"by_xargs", "xargs -P2", "xargs", false},
	{"by_dc_process", "dcd, processes", "dcd", false},
	{"by_slurm", "Slurm, an array on one node", "slurmd", true},
	{"by_dc_sbatch", "dcd, an array of sbatch", "dcd", false},
	{"by_slurm_jobs", "Slurm, an sbatch for each", "slurmd", true},
	{"by_dc_sbatch_jobs", "dcd, an sbatch for each", "dcd", true},
	{"by_nomad", "Nomad, raw_exec on one node", "nomad", true},
	{"by_unshare", "xargs -P2 unshare", "unshare", false},
	{"by_dc_sandbox", "dcd, sandboxes", "dcd", false},
	{"by_dc_fresh", "dcd, sandboxes that leave a file", "dcd", true},
	{"by_runc", "xargs -P2 runc run", "runc", true},
	{"by_dc_image", "dcd, an image", "runc", true},
}

// jobs: an array of tasks that do nothing, from the submission to the end of the last.
func jobs(ctx context.Context, b *bench) error {
	if os.Geteuid() != 0 {
		fmt.Println("jobs: left out, for want of root")
		return nil
	}
	runners := slices.DeleteFunc(slices.Clone(runners), func(r runner) bool {
		return !b.selected(r.what) && !strings.HasPrefix(r.what, "xargs") // the ratios are to those
	})
	times := map[string][]time.Duration{}
	for round := range 2*b.rounds + 1 {
		for _, r := range runners {
			if _, err := exec.LookPath(r.needs); err != nil || r.slow && round < 2*b.rounds {
				continue
			}
			took, err := b.array(ctx, r.function)
			if err != nil {
				return fmt.Errorf("%s: %w", r.what, err)
			}
			times[r.function] = append(times[r.function], took)
			slices.Sort(times[r.function])
		}
	}
	fmt.Printf(format, fmt.Sprint(arrayTasks, " x /bin/true"), "median", "tasks", "of xargs", "all rounds")
	var floor time.Duration // the last line of xargs
	for _, r := range runners {
		all := times[r.function]
		if len(all) == 0 {
			fmt.Printf(format, r.what, "-", "-", "-", r.needs+" is not in PATH")
			continue
		}
		took := all[len(all)/2]
		if strings.HasPrefix(r.what, "xargs") {
			floor = took
		}
		fmt.Printf(format, r.what, took, fmt.Sprintf("%.0f/s", arrayTasks/took.Seconds()), fmt.Sprintf("%.2fx", took.Seconds()/floor.Seconds()), fmt.Sprint(all))
	}
	return nil
}

func (b *bench) array(ctx context.Context, function string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp(b.tmp, "")
	if err := errors.Join(err, sleep(ctx, time.Second)); err != nil { // the last one's cleaning up is not this one's
		return 0, err
	}
	cmd := exec.CommandContext(ctx, "bash", "-c", jobsScript+function)
	cmd.Dir, cmd.Stderr, cmd.Env = dir, os.Stderr, append(os.Environ(), fmt.Sprint("N=", arrayTasks), "DC="+b.stores[0].(*missing).cluster.Mount(1))
	cmd.SysProcAttr, cmd.Cancel = &syscall.SysProcAttr{Setpgid: true}, func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	out, err := cmd.Output()
	if err != nil {
		return 0, err
	}
	return time.ParseDuration(strings.TrimSpace(string(out)))
}

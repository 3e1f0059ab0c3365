package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// jobs: one job after the other on an idle cluster, and an array. What it is to be compared with is in bench-peers.
func jobs(ctx context.Context, b *bench) error {
	const rounds, tasks = 200, 1000
	var started, ended result
	for i := 0; i < rounds && sleep(ctx, 20*time.Millisecond) == nil; i++ {
		begin := time.Now()
		printed, took, err := b.runJob(i, "command: [date, +%s%N]")
		if err != nil {
			return err
		}
		var ns int64
		if _, err := fmt.Sscan(printed, &ns); err != nil {
			return fmt.Errorf("a job printed %q: %w", printed, err)
		}
		started.add(time.Unix(0, ns).Sub(begin))
		ended.add(took)
	}
	b.table.rate("job", "spec written to task running", 1, started)
	b.table.rate("job", "spec written to job ended", 1, ended)
	for _, way := range [][2]string{{"sandboxes", "false"}, {"processes", "true"}} {
		_, took, err := b.runJob(rounds, fmt.Sprintf("command: [/bin/true]\ncount: %d\nhost: %s", tasks, way[1]))
		if err != nil {
			return err
		}
		if b.table.figure("job", "array of /bin/true, "+way[0], fmt.Sprintf("%.0f", tasks/took.Seconds()), ""); os.Geteuid() != 0 {
			break
		}
	}
	return nil
}

func (r *result) add(d time.Duration) {
	r.ops, r.took, r.each = r.ops+1, r.took+d, append(r.each, d)
	slices.Sort(r.each)
}

// runJob gives what the first task has printed.
func (b *bench) runJob(n int, spec string) (printed string, took time.Duration, err error) {
	dir, begin := filepath.Join(b.cluster.Mount(1), "jobs", fmt.Sprintf("bench%dx%d", os.Getpid(), n)), time.Now()
	if err := write(filepath.Join(dir, "../new"), fmt.Appendf(nil, "name: %s\n%s\n", filepath.Base(dir), spec)); err != nil {
		return "", 0, err
	}
	defer os.Remove(dir)
	out, err := os.ReadFile(dir + "/wait")
	if took = time.Since(begin); !strings.HasPrefix(string(out), "succeeded") {
		return "", 0, fmt.Errorf("%s: %s %v", dir, out, err)
	}
	out, err = os.ReadFile(dir + "/tasks/0/stdout")
	return string(out), took, err
}

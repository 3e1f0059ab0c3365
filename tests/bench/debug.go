package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

var debugTasks = flag.Int("debug-tasks", 100, "how many tasks the section debug freezes")

// debugging freezes a job whose tasks are spread over the nodes, and reads their stacks.
func debugging(ctx context.Context, b *bench) (err error) {
	const rounds = 20
	name := fmt.Sprintf("debug%d", os.Getpid())
	job, dir := filepath.Join(b.cluster.Mount(1), "jobs", name), filepath.Join(b.cluster.Mount(1), "debug", name)
	spec := "name: %s\ntype: service\ncount: %d\ncpu: 0.01\nmemory: 16M\ncommand: [sleep, '3600']\n"
	if err := write(filepath.Join(job, "../new"), fmt.Appendf(nil, spec, name, *debugTasks)); err != nil {
		return err
	}
	defer func() {
		killed := write(job+"/ctl", []byte("kill\n"))
		if killed == nil {
			_, killed = os.ReadFile(job + "/wait")
		}
		err = errors.Join(err, killed, os.Remove(job))
	}()
	if err := awaitRunningTasks(ctx, job, *debugTasks); err != nil {
		return err
	}
	var skews, freezes, stacks result
	for i := 0; i < rounds && sleep(ctx, 100*time.Millisecond) == nil; i++ {
		began := time.Now()
		if err := write(dir+"/ctl", []byte("freeze\n")); err != nil {
			return err
		}
		freezes.add(time.Since(began))
		skew, err := readSkew(dir)
		if err != nil {
			return err
		}
		skews.add(skew)
		began = time.Now()
		if text, err := os.ReadFile(dir + "/stacks"); err != nil || !bytes.Contains(text, []byte("nanosleep")) {
			return fmt.Errorf("stacks shows no sleep: %.300q, %v", text, err)
		}
		stacks.add(time.Since(began))
		if err := write(dir+"/ctl", []byte("thaw\n")); err != nil {
			return err
		}
	}
	b.table.rate("debug", fmt.Sprintf("freeze %d tasks", *debugTasks), 1, freezes)
	b.table.rate("debug", "their skew (aim: 50ms)", 1, skews)
	b.table.rate("debug", "read their stacks (aim: 2s)", 1, stacks)
	return ctx.Err()
}

func awaitRunningTasks(ctx context.Context, job string, count int) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	for sleep(ctx, 100*time.Millisecond) == nil {
		if text, _ := os.ReadFile(job + "/status"); bytes.Contains(text, fmt.Appendf(nil, "\nrunning %d\n", count)) {
			return nil
		}
	}
	return fmt.Errorf("waiting for %d tasks of %s: %w", count, job, ctx.Err())
}

func readSkew(dir string) (time.Duration, error) {
	text, err := os.ReadFile(dir + "/status.json")
	if err != nil {
		return 0, err
	}
	var status struct{ Skew, Active, Missing string }
	if json.Unmarshal(text, &status) != nil || status.Active+status.Missing != "" {
		return 0, fmt.Errorf("not all tasks are frozen: %s", text)
	}
	return time.ParseDuration(status.Skew)
}

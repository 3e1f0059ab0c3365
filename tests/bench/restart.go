package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"missingos/ctl"
)

const restartRounds = 4

// A restartWrite is one kind of write through a mount.
type restartWrite struct {
	what  string
	path  string        // below the mount; DIR is the benchmark's directory, and NEW a name that is used once
	pause time.Duration // between a writer's calls, which leaves the processors to the daemons
	do    func(path string) error
}

var restartWrites = []restartWrite{
	{"kv: write a row", "kv/DIR/NEW", 20 * time.Millisecond, writeValue},
	{"lock: write a file", "lock/DIR/plain", 20 * time.Millisecond, writeValue},
	{"lock: flock and append", "lock/DIR/locked", 20 * time.Millisecond, lockAndAppend},
	{"topic: append", "topics/DIR/log", 20 * time.Millisecond, appendPlain},
	{"data: write a new file", "data/DIR/NEW", 20 * time.Millisecond, writeValue},
	{"data: append to a shared file", "data/DIR/shared", 20 * time.Millisecond, appendPlain},
	{"data: flock and append", "data/DIR/locked", 20 * time.Millisecond, lockAndAppend},
	{"job: submit", "jobs/new", 200 * time.Millisecond, submitTrue},
	{"log: append", "log/all", 20 * time.Millisecond, appendPlain},
}

func writeValue(path string) error    { return write(path, value) }
func submitTrue(path string) error    { return write(path, []byte("command: [/bin/true]\n")) }
func appendPlain(path string) error   { return appendTo(path, false) }
func lockAndAppend(path string) error { return appendTo(path, true) }

func appendTo(path string, locked bool) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	if locked {
		for err = syscall.EINTR; err == syscall.EINTR; {
			err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX)
		}
	}
	if err == nil {
		_, err = f.WriteString("x\n")
	}
	return errors.Join(err, f.Close())
}

// rollingRestart restarts the nodes in turn while all mounts are written to, so that the node which stops holds leases,
// claims and locks. It gives the longest write on the other nodes.
func rollingRestart(ctx context.Context, b *bench) error {
	dir := fmt.Sprint("restart", os.Getpid())
	for _, tree := range []string{"kv", "lock", "topics", "data"} {
		if err := os.Mkdir(filepath.Join(b.cluster.Mount(1), tree, dir), 0o755); err != nil {
			return err
		}
	}
	results := make([]result, len(restartWrites))
	var each result
	for i := range restartRounds * b.cluster.Nodes() {
		took, err := b.restartUnderLoad(ctx, i, dir, results)
		if err != nil {
			return err
		}
		each.add(took)
	}
	b.table.figure("restart", "restart a node until it has caught up", short(each.percentile(0.5)),
		fmt.Sprintf("median of %d", each.ops))
	for i, r := range results {
		slices.Sort(r.each)
		note := fmt.Sprintf("the longest of %d; median %s", len(r.each), short(r.percentile(0.5)))
		if r.errors > 0 {
			note += fmt.Sprintf("; %d errors, such as: %v", r.errors, r.err)
		}
		b.table.figure("restart", restartWrites[i].what, short(r.percentile(1)), note)
	}
	return nil
}

// restartUnderLoad restarts one node, and adds the writes of the others to results.
func (b *bench) restartUnderLoad(ctx context.Context, turn int, dir string, results []result) (time.Duration, error) {
	target := turn%b.cluster.Nodes() + 1
	load, stop := context.WithCancel(ctx)
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	var mu sync.Mutex
	for n := 1; n <= b.cluster.Nodes(); n++ {
		for kind, w := range restartWrites {
			writers.Go(func() {
				for i := 0; sleep(load, w.pause) == nil; i++ {
					path := strings.NewReplacer("DIR", dir, "NEW", fmt.Sprintf("%d-%d-%d", turn, n, i)).Replace(w.path)
					begin := time.Now()
					err := w.do(filepath.Join(b.cluster.Mount(n), path))
					took := time.Since(begin)
					if n == target {
						continue
					}
					mu.Lock()
					r := &results[kind]
					if r.each = append(r.each, took); err != nil {
						r.errors, r.err = r.errors+1, err
					}
					mu.Unlock()
				}
			})
		}
	}
	if err := sleep(ctx, time.Second); err != nil {
		return 0, err
	}
	var out bytes.Buffer
	env, begin := &ctl.Env{Stdout: &out, Stderr: &out, Getenv: os.Getenv}, time.Now()
	args := []string{"--dir", b.cluster.NodeDir(1), "node", "restart", fmt.Sprint("n", target)}
	if ctl.Main(ctx, env, args) != ctl.ExitDone {
		return 0, errors.New(out.String())
	}
	return time.Since(begin), nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"
)

// A table has the results of one build.
type table struct {
	Build  string
	Cells  map[string]result
	Broken []string // what was wrong each time that the cluster had to be replaced
}

const (
	// A cell that takes longer mostly waits, and no longer counts among those that run side by side.
	busyFor = 12 * time.Second
	// cellTimeout ends a cell whose programs crawl.
	cellTimeout = 5 * time.Minute
)

// A runner fills the table of one build.
type runner struct {
	settings
	bin     string
	file    string // of the results and the log, without the extension
	cluster *cluster

	mu    sync.Mutex
	table *table
}

// fill runs the cells on all builds. The programs alone come first, one by one, because the daemons' time counts.
// The builds take turns at each of them, since the same work costs more on a busy machine.
func fill(ctx context.Context, runners []*runner, cells []cell) (err error) {
	defer func() {
		for _, r := range runners {
			err = errors.Join(err, r.stop())
		}
	}()
	for _, r := range runners {
		err = r.start(ctx)
		if err != nil {
			return err
		}
	}
	var shared []cell
	for _, c := range cells {
		if c.company != alone {
			shared = append(shared, c)
			continue
		}
		err = measure(ctx, runners, c)
		if err != nil {
			return err
		}
	}
	// The cells of one row tend to be busy or to wait together, so the rows are mixed.
	slices.SortStableFunc(shared, func(a, b cell) int { return a.column() - b.column() })
	for _, r := range runners {
		fmt.Fprintf(os.Stderr, "%s: %d cells with a newcomer\n", r.table.Build, len(shared))
		err = r.runAll(ctx, shared, r.parallel)
		if err != nil {
			return err
		}
		err = r.stop()
		if err != nil {
			return err
		}
	}
	return nil
}

// measure records the median of some runs of a cell, or the first that has failed.
func measure(ctx context.Context, runners []*runner, c cell) error {
	times := map[*runner][]time.Duration{}
	for round := 0; len(runners) > 0 && round < runners[0].rounds; round++ {
		var well []*runner
		for _, r := range runners {
			err := r.runAll(ctx, []cell{c}, 1)
			if err != nil {
				return err
			}
			got := r.table.Cells[c.String()]
			if got.right() {
				times[r] = append(times[r], got.CPU)
				got.CPU = slices.Sorted(slices.Values(times[r]))[len(times[r])/2]
				r.table.Cells[c.String()], well = got, append(well, r)
			}
		}
		runners = well
	}
	return nil
}

func (r *runner) start(ctx context.Context) (err error) {
	r.cluster, err = startCluster(ctx, r.settings, r.bin)
	return err
}

func (r *runner) stop() error {
	c := r.cluster
	if c == nil {
		return nil
	}
	r.cluster = nil
	return c.stop(r.file + ".log")
}

// runAll replaces a cluster that has broken. The cells that ran at that time then run one by one, to find the cause.
func (r *runner) runAll(ctx context.Context, cells []cell, parallel int) error {
	for len(cells) > 0 {
		suspects, rest, broken := r.runUntilBroken(ctx, cells, parallel)
		if broken == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		r.table.Broken = append(r.table.Broken, fmt.Sprintf("%v, during %v", broken, suspects))
		fmt.Fprintf(os.Stderr, "%s: replacing the cluster: %v\n", r.table.Build, broken)
		_ = r.stop() // a broken cluster does not stop in good order
		err := r.start(ctx)
		if err != nil {
			return err
		}
		if len(suspects) == 1 {
			r.record(suspects[0], result{First: part{died, "the cluster broke: " + broken.Error()}})
		} else {
			err = r.runAll(ctx, suspects, 1)
		}
		if err != nil {
			return err
		}
		cells = rest
	}
	return nil
}

// runUntilBroken returns the cells that a failure of the cluster has spoiled, those not started, and the failure.
func (r *runner) runUntilBroken(ctx context.Context, cells []cell, parallel int) (suspects, rest []cell, broken error) {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	var running sync.WaitGroup
	slots := make(chan struct{}, parallel)
	for len(cells) > 0 {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		c := cells[0]
		cells = cells[1:]
		running.Go(func() {
			release := sync.OnceFunc(func() { <-slots })
			defer release()
			if parallel > 1 {
				defer time.AfterFunc(busyFor, release).Stop()
			}
			err := r.runCell(ctx, c)
			if err != nil {
				abort(err)
				r.mu.Lock()
				defer r.mu.Unlock()
				suspects = append(suspects, c)
			}
		})
	}
	running.Wait()
	if ctx.Err() == nil {
		return nil, nil, r.cluster.health(ctx)
	}
	return suspects, cells, context.Cause(ctx)
}

// runCell records a cell's result, unless the cluster has broken.
func (r *runner) runCell(ctx context.Context, c cell) error {
	limited, cancel := context.WithTimeout(ctx, cellTimeout)
	defer cancel()
	began := time.Now()
	got := c.run(limited, r.cluster)
	got.Elapsed = time.Since(began)
	if !got.right() {
		err := errors.Join(ctx.Err(), r.cluster.health(ctx))
		if err != nil {
			return err
		}
	}
	r.record(c, got)
	return nil
}

func (r *runner) record(c cell, got result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.table.Cells[c.String()] = got
	if r.verbose || got.harmful() {
		fmt.Fprintf(os.Stderr, "%s: %v (%.1f s): %v\n", r.table.Build, c, got.Elapsed.Seconds(), got)
	}
}

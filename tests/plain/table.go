package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// An outcome is what a way has done with a file. Later ones are worse.
type outcome int

const (
	right  outcome = iota
	failed         // it has reported an error, and changed nothing
	silent         // it was refused and has changed nothing, but has not reported that
	wrong          // anything else, including a hang
)

func (o outcome) String() string { return [...]string{"right", "error", "silent", "wrong"}[o] }

type result struct {
	outcome outcome
	detail  string
}

type cell struct {
	name    string // without the place
	way     way
	variant string
}

// A group is the cells that use one file, one after the other.
type group struct {
	cells []cell
	// prepare makes the file, and returns nil if this cluster cannot have it. Its own errors go to the setup.
	prepare func(*setup) func(cell) result
}

// A table is the chosen cells of one place.
type table struct {
	options
	phases     [][]group // the groups of a phase run at the same time
	scratch    string    // a local directory
	workers    workerPool
	references sync.Map // referenceKey to what a way has given for a regular file or a pipe

	mu         sync.Mutex
	counts     [wrong + 1]int
	unexpected int
}

const parallelGroups = 4

func newTable(o options) *table {
	t := &table{options: o}
	for _, groups := range [][]group{t.readGroups(), t.writeGroups(), t.followGroups(), t.busyGroups()} {
		if groups = slices.DeleteFunc(groups, func(g group) bool { return len(g.cells) == 0 }); len(groups) > 0 {
			t.phases = append(t.phases, groups)
		}
	}
	return t
}

func (t *table) empty() bool { return len(t.phases) == 0 }

// cross returns the chosen cells of the ways that have all traits of with and none of without.
func (t *table) cross(verb, kind, variant string, with, without trait) (cells []cell) {
	for _, w := range ways {
		name := strings.Join([]string{verb, kind, w.name, variant}, "/")
		if w.traits&with == with && w.traits&without == 0 && t.cells.MatchString(t.place+"/"+name) {
			cells = append(cells, cell{name, w, variant})
		}
	}
	return cells
}

func (t *table) run() (err error) {
	if t.scratch, err = os.MkdirTemp("", "plain-"); err != nil {
		return err
	}
	defer os.RemoveAll(t.scratch)
	defer t.workers.close()
	for _, groups := range t.phases {
		began := time.Now()
		var running errgroup.Group
		running.SetLimit(parallelGroups)
		for _, g := range groups {
			running.Go(func() error { return t.runGroup(g) })
		}
		err = errors.Join(err, running.Wait())
		verb, _, _ := strings.Cut(groups[0].cells[0].name, "/")
		fmt.Printf("%s/%s: %d right, %d errors, %d silent, %d wrong, in %.0f s\n", t.place, verb,
			t.counts[right], t.counts[failed], t.counts[silent], t.counts[wrong], time.Since(began).Seconds())
		clear(t.counts[:])
	}
	if t.unexpected > 0 {
		return errors.Join(err, fmt.Errorf("%s: %d cells are neither right nor listed", t.place, t.unexpected))
	}
	return err
}

func (t *table) runGroup(g group) error {
	s := newSetup(t.options)
	defer s.close()
	try := g.prepare(s)
	for _, c := range g.cells {
		var r result
		if s.err == nil && try != nil {
			r = try(c)
		}
		if s.err != nil {
			return fmt.Errorf("set up %s/%s: %w", t.place, c.name, s.err)
		}
		if try != nil {
			t.record(s, c, r)
		}
	}
	return s.err
}

func (t *table) record(s *setup, c cell, r result) {
	e := expectationOf(c.name)
	ok := r.outcome <= e.outcome
	if ok && r.outcome == wrong && e.reason == asOnProc && t.readProc(s, c).outcome == right {
		ok, r.detail = false, r.detail+"; but it is right on /proc"
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[r.outcome]++
	switch {
	case !ok:
		t.unexpected++
		fmt.Printf("FAIL %v %s/%s: %s\n", r.outcome, t.place, c.name, r.detail)
	case t.verbose && e.outcome != right:
		fmt.Printf("listed %v %s/%s: %s (%s)\n", r.outcome, t.place, c.name, r.detail, e.reason)
	case t.verbose:
		fmt.Printf("ok right %s/%s\n", t.place, c.name)
	}
}

type referenceKey struct{ verb, way, content string }

// reference runs a way on a regular file or a pipe, unless it has done so before. That must succeed.
func (t *table) reference(s *setup, key referenceKey, run func(path string) (string, error)) string {
	if known, ok := t.references.Load(key); ok {
		return known.(string)
	}
	path := t.localPath()
	defer os.Remove(path)
	got, err := run(path)
	if err != nil && s.err == nil {
		s.err = fmt.Errorf("outside the mount: got %s: %w", brief(got), err)
	}
	if s.err == nil {
		t.references.Store(key, got)
	}
	return got
}

func (t *table) localPath() string { return t.scratch + "/" + uniqueName() }

// compare judges what a reader has given. Any of want is right.
func compare(got string, err error, want ...string) result {
	switch {
	case errors.Is(err, errHung):
		return result{wrong, fmt.Sprintf("hangs after %s, want %s", brief(got), brief(want[0]))}
	case err != nil:
		return result{failed, err.Error()}
	case slices.Contains(want, got):
		return result{}
	}
	var wanted []string
	for _, w := range want {
		wanted = append(wanted, brief(w))
	}
	return result{wrong, fmt.Sprintf("got %s, want %s", brief(got), strings.Join(wanted, " or "))}
}

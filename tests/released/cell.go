package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"missingos/srv/dc/retry"
)

// A role is what a program does in its cell. The drivers know these names.
type role string

const (
	alone   role = "alone"
	first   role = "first"
	reader  role = "reader"
	writer  role = "writer"
	checker role = "check"
)

// A site is where one program runs.
type site struct {
	node int
	task bool
}

// A place is where the programs of a cell run.
type place struct {
	name            string
	first, newcomer site
}

var (
	host, task = site{node: 2}, site{node: 2, task: true}
	checkSite  = site{node: 1}

	placesAlone  = []place{{name: "host", first: host}, {name: "task", first: task}}
	placesShared = []place{
		{"host", host, host},
		{"tasks", task, task},
		{"task+host", task, host},
		{"host+task", host, task},
		{"nodes", host, site{node: 3}},
	}
)

// sharesMemory tells whether both programs have the same pages of a mapped file, as on a local filesystem.
func (p place) sharesMemory() bool { return p.first == host && p.newcomer == host }

// A cell is one trial of a row.
type cell struct {
	row     *row
	company role // alone, reader or writer
	place   place
}

func (c cell) String() string { return c.row.name + "/" + string(c.company) + "/" + c.place.name }

func (r *row) cells() (cells []cell) {
	for _, p := range placesAlone {
		cells = append(cells, cell{r, alone, p})
	}
	for _, company := range []role{reader, writer} {
		for _, p := range placesShared {
			cells = append(cells, cell{r, company, p})
		}
	}
	return cells
}

// column is the cell's position in its row.
func (c cell) column() int { return slices.Index(c.row.cells(), c) }

// A newcomer acts this many times, with a pause in which the first program acts too.
const (
	newcomerRounds = 6
	newcomerPause  = 80 * time.Millisecond
)

// run runs the cell in a new directory. A program that has failed ignores further commands.
func (c cell) run(ctx context.Context, on *cluster) result {
	dir := on.newName()
	var r result
	var a, b int // the acknowledged steps of the first program and of the newcomer
	if c.company == alone {
		r, a = c.runAlone(ctx, on, dir)
	} else {
		r, a, b = c.runShared(ctx, on, dir)
	}
	if a == 0 {
		return r
	}
	check := on.start(ctx, c.row, checker, checkSite, dir)
	check.verify(a, b)
	r.Data = check.finish()
	if r.Data.Outcome == died || r.Data.Outcome == wrong {
		r.Data.Outcome = damage
	}
	return r
}

// runAlone measures the work and the close, but neither the start nor the wait for a right result. No other cell may
// run meanwhile, because the daemons' time counts.
func (c cell) runAlone(ctx context.Context, on *cluster, dir string) (r result, steps int) {
	p := on.start(ctx, c.row, alone, c.place.first, dir)
	measure := func(command string) {
		before := p.cpu + on.cpu()
		p.ask(command)
		r.CPU += p.cpu + on.cpu() - before
	}
	measure(fmt.Sprint("work ", c.row.work))
	p.verify(p.steps(), 0)
	measure("close")
	r.First = p.end()
	return r, p.steps()
}

func (c cell) runShared(ctx context.Context, on *cluster, dir string) (r result, a, b int) {
	p := on.start(ctx, c.row, first, c.place.first, dir)
	p.ask("work 5")
	p.ask("run")
	if p.failure == notRun {
		r.Newcomer, b = c.runNewcomer(ctx, on, dir, p)
	}
	p.ask("work 5")
	p.verify(p.steps(), b)
	r.First = p.finish()
	return r, p.steps(), b
}

// runNewcomer requires each read to show all that the first program had acknowledged before it.
func (c cell) runNewcomer(ctx context.Context, on *cluster, dir string, beside *program) (part, int) {
	p := on.start(ctx, c.row, c.company, c.place.newcomer, dir)
	served := false
	for range newcomerRounds {
		if c.company == writer {
			p.ask("work 2")
		} else {
			p.verify(beside.steps(), 0)
		}
		if p.failure != notRun {
			break
		}
		served = true
		retry.Sleep(ctx, newcomerPause)
	}
	p.verify(beside.steps(), p.steps())
	end := p.finish()
	if end.Outcome == died && !served && p.steps() == 0 {
		end.Outcome = refused
	}
	return end, p.steps()
}

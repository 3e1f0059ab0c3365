package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/moby/buildkit/client"
	"github.com/opencontainers/go-digest"
)

// maxStepOutputBytes is what is shown of one step, besides its end. BuildKit keeps all of that in memory.
const maxStepOutputBytes = 64 << 20

// raiseOutputLimits replaces BuildKit's 2 MiB and 200 KiB a second.
func raiseOutputLimits() error {
	return errors.Join(os.Setenv("BUILDKIT_STEP_LOG_MAX_SIZE", strconv.Itoa(maxStepOutputBytes)),
		os.Setenv("BUILDKIT_STEP_LOG_MAX_SPEED", "-1"))
}

// showProgress returns after the build, and tells whether a step has printed what looks like the refusal of an id.
func (e *engine) showProgress(id string) (refusedID bool) {
	updates := make(chan *client.SolveStatus)
	go func() { _ = e.solver.Status(context.Background(), id, updates) }() // it closes updates; the build has the error
	d := &display{out: os.Stderr, steps: map[digest.Digest]*step{}}
	for update := range updates {
		d.show(update)
		for _, log := range update.Logs {
			refusedID = refusedID || idRefusal.Match(log.Data)
		}
	}
	d.endLine()
	return refusedID
}

// A display is like BuildKit's plain one, but leaves the output of a step as it is, since scripts read those lines.
type display struct {
	out      io.Writer
	steps    map[digest.Digest]*step
	current  *step // whose heading was the last one
	lineOpen bool
}

type step struct {
	number int
	name   string
	ended  bool
}

func (d *display) show(update *client.SolveStatus) {
	for _, v := range update.Vertexes {
		if d.steps[v.Digest] == nil && v.Started != nil && !strings.HasPrefix(v.Name, "[internal] ") {
			d.steps[v.Digest] = &step{number: len(d.steps) + 1, name: v.Name}
			d.turnTo(d.steps[v.Digest])
		}
		if len(update.Logs) == 0 {
			d.showEnd(v)
		}
	}
	for _, log := range update.Logs {
		if len(log.Data) > 0 {
			d.turnTo(d.steps[log.Vertex])
			_, _ = d.out.Write(log.Data) // the build goes on without a reader
			d.lineOpen = !bytes.HasSuffix(log.Data, []byte("\n"))
		}
	}
	for _, v := range update.Vertexes {
		d.showEnd(v)
	}
	for _, warning := range update.Warnings {
		d.println("WARN: " + string(warning.Short))
	}
}

// turnTo repeats a heading if another step has come between, as stages run at the same time.
func (d *display) turnTo(s *step) {
	if s != nil && s != d.current {
		d.println(fmt.Sprintf("#%d %s", s.number, s.name))
		d.current = s
	}
}

func (d *display) showEnd(v *client.Vertex) {
	s := d.steps[v.Digest]
	if s == nil || s.ended || v.Completed == nil {
		return
	}
	s.ended = true
	switch {
	case strings.HasSuffix(v.Error, context.Canceled.Error()):
		d.println(fmt.Sprintf("#%d CANCELED", s.number))
	case v.Error != "":
		d.println(fmt.Sprintf("#%d ERROR: %s", s.number, v.Error))
	case v.Cached:
		d.println(fmt.Sprintf("#%d CACHED", s.number))
	case v.Started != nil:
		d.println(fmt.Sprintf("#%d DONE %.1fs", s.number, v.Completed.Sub(*v.Started).Seconds()))
	}
}

func (d *display) println(line string) {
	d.endLine()
	fmt.Fprintln(d.out, line)
}

func (d *display) endLine() {
	if d.lineOpen {
		fmt.Fprintln(d.out)
	}
	d.lineOpen = false
}

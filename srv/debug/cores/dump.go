package cores

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/inspect"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/debug/cores/corespb"
	"missingos/srv/tree"
)

// The limits of one node.
const (
	MaxQueued   = 4096            // tasks that wait for their cores
	DumpTimeout = 5 * time.Minute // for the cores of one task
	// answerAfter lets a write to ctl end within the time of an operation of the mount.
	answerAfter = 7 * time.Second
)

// tempSuffix is that of the file being written, which nobody may read before its process has been checked again.
const tempSuffix = ".temp"

var errStopped = dc.Errorf(dc.Unavailable, "", "", "the daemon stopped before the core was complete")

// A dump is the writing of one task's cores.
type dump struct {
	task *driver.Process
	base string // the path of its main core
	done chan struct{}
	err  error // set before done is closed
}

// Dump implements corespb.CoresServer.
func (s *Server) Dump(ctx context.Context, r *corespb.DumpRequest) (*corespb.DumpReply, error) {
	tasks, err := s.node.Tasks(r.Header, r.Job, dc.VerbWrite, "ctl")
	if err != nil {
		return nil, err
	}
	reply := &corespb.DumpReply{}
	var dumps []*dump
	for _, t := range tasks {
		if index := t.Task().Attempt.Task; chans.Closed(t.Started()) && (r.Task == nil || *r.Task == index) {
			d, err := s.enqueue(t)
			if err != nil {
				return nil, err
			}
			dumps, reply.Tasks = append(dumps, d), append(reply.Tasks, index)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, answerAfter)
	defer cancel()
	for i, d := range dumps {
		select {
		case <-d.done:
			err = cmp.Or(err, dc.Wrap(d.err, "task", fmt.Sprint(reply.Tasks[i])))
		case <-ctx.Done():
			reply.Unfinished = append(reply.Unfinished, reply.Tasks[i])
		}
	}
	return reply, err
}

// enqueue removes the task's earlier cores on this node. It joins a dump that is under way.
func (s *Server) enqueue(t *driver.Process) (*dump, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d := s.dumps[t]; d != nil {
		return d, nil
	}
	if len(s.dumps) == MaxQueued {
		return nil, dc.Errorf(dc.Unavailable, "", "", "%d tasks already wait for their cores; try later", MaxQueued)
	}
	a := t.Task().Attempt
	for _, f := range s.stored(fmt.Sprintf("%d.%d.", a.Job, a.Task)) {
		_ = os.Remove(f.path)
	}
	dir := s.node.Driver.CoresDir(a)
	d := &dump{task: t, base: filepath.Join(dir, fmt.Sprint(a.Task)), done: make(chan struct{})}
	if err := cmp.Or(os.MkdirAll(dir, 0o700), os.WriteFile(d.base+partialSuffix, nil, 0o600)); err != nil {
		return nil, err
	}
	s.dumps[t] = d
	s.queue <- d // never blocks: it has room for all of dumps
	return d, nil
}

// Run writes cores, one at a time, until ctx ends.
func (s *Server) Run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case d := <-s.queue:
			if d.err = s.write(ctx, d); d.err != nil && ctx.Err() != nil {
				d.err = errStopped
			}
			s.mu.Lock()
			finish(d.base, d.err)
			delete(s.dumps, d.task)
			s.mu.Unlock()
			close(d.done)
		}
	}
}

func finish(base string, err error) {
	if err != nil {
		_ = os.Remove(base + tempSuffix)
		_ = os.WriteFile(base+errorSuffix, []byte(err.Error()+"\n"), 0o600)
	}
	_ = os.Remove(base + partialSuffix)
}

func (s *Server) write(ctx context.Context, d *dump) error {
	ctx, cancel := context.WithTimeoutCause(ctx, DumpTimeout, fmt.Errorf("not written within %s", DumpTimeout))
	defer cancel()
	defer d.task.Hold()()
	defer d.task.SuspendExitWatch()()
	var failure error
	main := true
	for _, t := range d.task.InspectTargets() {
		path := d.base
		if !main {
			path = fmt.Sprintf("%s.%d", d.base, t.PID)
		}
		err := inspect.Core(ctx, t, d.base+tempSuffix, s.freeBytes())
		if err == nil {
			err = os.Rename(d.base+tempSuffix, path)
		}
		if _ = os.Remove(d.base + tempSuffix); !errors.Is(err, inspect.ErrGone) {
			main, failure = false, cmp.Or(failure, dc.Wrap(err, "process", fmt.Sprint(t.PID)))
		}
	}
	if main {
		return dc.Errorf(dc.Stale, "", "", "the task has ended")
	}
	return failure
}

func (s *Server) freeBytes() uint64 {
	var used uint64
	for _, f := range s.stored("") {
		used += uint64(f.Size)
	}
	return allowance(s.disk(), used)
}

// allowance lets all cores together take a tenth of the disk, and half of what is free above its reserve without them.
func allowance(d tree.Disk, usedBytes uint64) uint64 {
	limit := min(d.Total/10, (d.Free-min(d.Free, d.Reserve)+usedBytes)/2)
	return limit - min(limit, usedBytes)
}

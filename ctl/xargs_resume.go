package ctl

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"missingos/srv/dc"
)

// An inputPrefix identifies the beginning of the input of a run.
type inputPrefix struct {
	Tasks  int    // 0 in a state of release 0.12, which has the digest of a whole input
	Digest string // that of the last of them
	Ended  bool   // nothing follows
}

// An earlierRun has left a state, and may have had the same command and input as this one.
type earlierRun struct {
	path    string
	Input   inputPrefix
	Printed int
}

var errRunning = errors.New("cannot resume: another dcctl is running this command on this input")

// compare tells whether the input begins with p, and whether enough of it has been read to know.
func (q *taskQueue) compare(p inputPrefix) (same, known bool) {
	switch s := q.status(); {
	case p.Ended && s.ended:
		return hex.EncodeToString(s.digest[:]) == p.Digest, true
	case p.Ended:
		return false, p.Tasks > 0 && s.count > p.Tasks
	case s.count < p.Tasks:
		return false, s.ended
	case p.Tasks <= s.first:
		return false, true
	}
	digest := q.task(p.Tasks - 1).digest
	return hex.EncodeToString(digest[:]) == p.Digest, true
}

// recordInput notes in the state that the tasks before end are about to be submitted.
func (r *xargsRun) recordInput(end int) {
	p, input := &r.state.Input, r.queue.status()
	if end > p.Tasks {
		digest := r.queue.task(end - 1).digest
		p.Tasks, p.Digest = end, hex.EncodeToString(digest[:])
	}
	p.Ended = input.ended && input.count == p.Tasks
}

// openState resumes an interrupted run if that is asked for, or else begins one.
func (r *xargsRun) openState(ctx context.Context) error {
	kind := fmt.Sprintf("xargs-of_%.12x", sha256.Sum256(r.commandText()))
	if err := r.listEarlier(kind); r.resume {
		if err == nil {
			err = r.resumeEarlier(ctx)
		}
		if err != nil || r.state != nil {
			return err
		}
		fmt.Fprintln(r.env.Stderr,
			"dcctl: no interrupted run has this command, input and directory; starting a new one")
	}
	dir, err := r.area.create(r.area.newName(kind))
	if err == nil {
		r.state = &xargsState{env: r.env, area: r.area, dir: dir}
	}
	return err
}

// listEarlier finds the states of this command, and those of release 0.12, whose names do not tell their command.
func (r *xargsRun) listEarlier(kind string) error {
	paths, err := r.area.sweep("xargs-")
	for _, path := range paths {
		e, name := earlierRun{path: path}, strings.TrimPrefix(filepath.Base(path), scratchPrefix)
		if digest := strings.Split(name, "-")[1]; !strings.Contains(digest, "_") {
			e.Input = inputPrefix{Digest: digest, Ended: true}
		} else if !strings.HasPrefix(name, kind) {
			continue
		} else if failed := readStatus(path+"/state", &e); errors.Is(failed, os.ErrNotExist) {
			continue
		} else if failed != nil {
			err = fmt.Errorf("cannot resume from %s: %w", path, failed)
			continue
		}
		r.earlier = append(r.earlier, e)
	}
	return err
}

// sameRuns takes the earlier runs off the list that the input so far has decided, and returns those that had it too.
func (r *xargsRun) sameRuns() (runs []earlierRun) {
	r.earlier = slices.DeleteFunc(r.earlier, func(e earlierRun) bool {
		same, known := r.queue.compare(e.Input)
		if same {
			runs = append(runs, e)
		}
		return known
	})
	return runs
}

// discardEarlier removes the interrupted runs that this one has turned out to repeat.
func (r *xargsRun) discardEarlier() {
	for _, e := range r.sameRuns() {
		if s := (&xargsState{env: r.env, area: r.area}); s.load(e.path) == nil {
			s.discard()
		}
	}
}

// resumeEarlier reads the input until it knows which run to continue, if any. It keeps all that it reads while it can,
// since that is to run if there is none.
func (r *xargsRun) resumeEarlier(ctx context.Context) error {
	r.queue.setMaxTasks(maxXargsItems)
	defer r.queue.setMaxTasks(dc.MaxJobTasks)
	for {
		input := r.queue.status()
		for _, e := range r.sameRuns() {
			if err := r.takeOver(e); !errors.Is(err, os.ErrNotExist) {
				return err
			}
		}
		if input.full { // a run never had more tasks waiting than fit here
			r.earlier = slices.DeleteFunc(r.earlier, func(e earlierRun) bool { return e.Printed <= input.first })
		}
		switch {
		case len(r.earlier) == 0 && input.first > 0:
			return errors.New("no interrupted run has this command, input and directory, and too much of the input " +
				"has been read to start a new one (maxXargsItems, maxXargsBytes); run it without --resume")
		case len(r.earlier) == 0:
			return nil
		case input.full:
			least := slices.MinFunc(r.earlier, func(a, b earlierRun) int { return cmp.Compare(a.Printed, b.Printed) })
			r.queue.release(min(least.Printed, input.count))
		}
		beyond := func(s queueStatus) bool { return s.count > input.count || s.full }
		if _, err := r.queue.await(ctx, beyond); err != nil {
			return err
		}
	}
}

func (r *xargsRun) takeOver(e earlierRun) error {
	s := &xargsState{env: r.env, area: r.area, Input: e.Input}
	if err := s.load(e.path); errors.Is(err, syscall.EWOULDBLOCK) {
		return errRunning
	} else if err != nil {
		return err
	}
	if s.Input.Digest != e.Input.Digest { // it went on while the input was compared
		s.dir.close()
		return errRunning
	}
	if r.state = s; s.Input.Tasks == 0 {
		s.Input.Tasks = r.tasks()
	}
	r.queue.release(s.Printed)
	return nil
}

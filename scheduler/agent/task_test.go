package agent

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
)

// unrecorded is what the driver finds of a task whose daemon was killed before it wrote the task's record.
type unrecorded struct {
	Process
	done chan struct{}
}

func (unrecorded) Task() *driver.Task        { return nil }
func (unrecorded) Started() <-chan struct{}  { return nil }
func (unrecorded) Wrote() <-chan struct{}    { return nil }
func (p unrecorded) Done() <-chan struct{}   { return p.done }
func (unrecorded) Exit() shim.Exit           { return shim.Exit{Cause: shim.Lost, Reason: "no record"} }
func (unrecorded) Progress() driver.Progress { return driver.Progress{} }

func (unrecorded) Output(int, int64, int) (data []byte, start, end int64, err error) {
	return nil, 0, 0, nil
}

type findsUnrecorded struct{ Runner }

func (findsUnrecorded) Find(*work.Attempt) Process {
	done := make(chan struct{})
	close(done)
	return unrecorded{done: done}
}

type emptyArchive struct{ Archive }

func (emptyArchive) Forget(context.Context, *work.Attempt) {}

func TestATaskWithoutARecordIsReportedLost(t *testing.T) {
	a := &Agent{cfg: Config{Runner: findsUnrecorded{}, Archive: emptyArchive{}}, tasks: map[string]*task{}}
	a.add(&work.Attempt{Job: 1}, 1).run(t.Context())
	if len(a.outcomes) != 1 || a.outcomes[0].What != work.Outcome_LOST || a.outcomes[0].Reason != "no record" {
		t.Errorf("outcomes: %v", a.outcomes)
	}
}

func TestTheEndOfATaskWaitsForWriteBackButNotForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &Agent{cfg: Config{Runner: findsUnrecorded{}, Archive: emptyArchive{}}, tasks: map[string]*task{}}
		early := -1
		a.cfg.Log = slog.New(slog.DiscardHandler)
		a.cfg.Flush = func(ctx context.Context) error {
			<-ctx.Done()
			early = len(a.outcomes)
			return ctx.Err()
		}
		if a.add(&work.Attempt{Job: 1}, 1).run(t.Context()); early != 0 || len(a.outcomes) != 1 {
			t.Errorf("%d outcomes before the flush ended and %d after, want 0 and 1", early, len(a.outcomes))
		}
	})
}

// watchesStarts calls starts when a task begins to run.
type watchesStarts struct {
	findsUnrecorded
	starts func()
}

func (w watchesStarts) Find(a *work.Attempt) Process {
	w.starts()
	return w.findsUnrecorded.Find(a)
}

func TestOldTasksAreDisownedBeforeNewOnesStart(t *testing.T) {
	a := &Agent{cfg: Config{Archive: emptyArchive{}, Now: func() time.Duration { return 0 }}, tasks: map[string]*task{}}
	old := a.add(&work.Attempt{Job: 1}, 1)
	var early atomic.Int32
	a.cfg.Runner = watchesStarts{starts: func() {
		if !old.orders().disowned {
			early.Add(1)
		}
	}}
	as := &work.Assignment{Job: 2}
	for task := range uint32(2000) { // so many that the first would run before the last is added
		as.Allocations = append(as.Allocations, &work.Allocation{Task: task, Started: true})
	}
	a.obey(t.Context(), &work.Orders{Assignments: []*work.Assignment{as}}, time.Hour)
	if a.workers.Wait(); early.Load() > 0 {
		t.Errorf("%d tasks started before the old one was disowned", early.Load())
	}
}

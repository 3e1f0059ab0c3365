package job_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
)

// firstTask is task 0 of the job s.
func (c *cluster) firstTask() *work.Task {
	c.t.Helper()
	tasks, _, err := c.jobs.Tasks(c.t.Context(), c.job("s").Id, 0, 1)
	if err != nil {
		c.t.Fatal(err)
	}
	return tasks[0]
}

// reportOfFirst reports outcomes of that task, in the place of its node's agent.
func (c *cluster) reportOfFirst(outcomes ...*work.Outcome) error {
	t, id := c.firstTask(), c.job("s").Id
	for _, o := range outcomes {
		o.Job, o.Fence = id, t.Fence
	}
	return c.jobs.Report(dc.WithPrincipal(c.t.Context(), dc.System(dc.NodeID(t.Node))), outcomes)
}

func TestATaskHasTheProgramsOfItsLatestAttempt(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service")
		for _, p := range []*work.Program{
			{State: work.Program_RUNNING, Pid: 7},
			{State: work.Program_RESTARTING, Reason: "first"},
			{State: work.Program_RESTARTING, Reason: "first"},
			{State: work.Program_RUNNING, Pid: 8, Restarts: 1, Reason: "first"},
			{State: work.Program_RUNNING, Pid: 9, Restarts: 2, Reason: "unseen", Ready: true},
		} {
			p.Name, p.Sidecar = "proxy", true
			if err := c.reportOfFirst(&work.Outcome{Pid: 100 + p.Pid, Programs: []*work.Program{p}}); err != nil {
				t.Fatal(err)
			}
		}
		has := func(want string) {
			t.Helper()
			task := c.firstTask()
			if got := fmt.Sprint(task.Attempt, task.Pid, task.ProgramStatuses()); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
		has("1 109 [{proxy sidecar running 9 2 true unseen}]")

		batches, _, err := c.jobs.Events(c.t.Context(), c.job("s").Id, 0)
		var ends []string
		for _, batch := range batches {
			for _, e := range batch.Events {
				if e.What == "sidecar" {
					ends = append(ends, e.Detail)
				}
			}
		}
		if want := []string{"proxy has ended: first", "proxy has ended: unseen"}; !slices.Equal(ends, want) {
			t.Errorf("got the events %q, %v; want %q", ends, err, want)
		}

		c.nodes[0].wire.cut.Store(true)
		c.within(5*time.Minute, "the task is lost", func() bool { return !c.firstTask().Active() })
		has("1 0 [{proxy sidecar stopped 0 2 false unseen}]")
		c.nodes[0].wire.cut.Store(false)
		c.within(time.Minute, "it runs again", func() bool { return c.firstTask().State == work.Task_RUNNING })
		has("2 42 []")
	})
}

func TestReportedProgramsAreBoundedAndWaitForTheGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shut atomic.Bool
		c := newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Formats = cfg.Formats.With(dc.Format016, func() error {
				if shut.Load() {
					return dc.Errorf(dc.Unsupported, "", "", "the upgrade is not finalized")
				}
				return nil
			})
		}, func(*replica.Kind) {})
		c.submit("s type=service")
		o := &work.Outcome{Programs: []*work.Program{{Name: "two words"}, {}, {Name: strings.Repeat("a", 64)}}}
		for i := range 2 * dc.MaxPrograms {
			o.Programs = append(o.Programs, &work.Program{Name: fmt.Sprint("p", i), Reason: strings.Repeat("€", 1000)})
		}
		shut.Store(true)
		if err := c.reportOfFirst(o); !errors.Is(err, dc.Unsupported) || c.firstTask().Programs != nil {
			t.Errorf("before the gate: got %v and %v", err, c.firstTask().Programs)
		}
		shut.Store(false)
		if err := c.reportOfFirst(o); err != nil {
			t.Fatal(err)
		}
		got := c.firstTask().Programs
		if len(got) != dc.MaxPrograms || got[0].Name != "p0" || got[0].Reason != strings.Repeat("€", 53) {
			t.Errorf("got %d programs, the first of which is %v", len(got), got[0])
		}
	})
}

func TestABacklogOfOutcomesWithManyProgramsIsTaken(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service")
		programs := slices.Repeat([]*work.Program{{Name: "p", Reason: strings.Repeat("x", 160)}}, dc.MaxPrograms)
		var backlog []*work.Outcome
		for pid := range uint32(1024) {
			backlog = append(backlog, &work.Outcome{Pid: pid, Programs: programs})
		}
		if err := c.reportOfFirst(backlog...); err != nil || c.firstTask().Pid != 1023 {
			t.Errorf("got %v, and the pid %d", err, c.firstTask().Pid)
		}
	})
}

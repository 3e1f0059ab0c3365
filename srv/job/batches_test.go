package job_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

func (c *cluster) batches(p dc.Principal, q work.BatchQuery) (all []*work.BatchJob) {
	c.t.Helper()
	err := c.jobs.Batches(c.as(p), q, func(j *work.BatchJob) error { all = append(all, j); return nil })
	if err != nil {
		c.t.Fatal(err)
	}
	return all
}

func (c *cluster) mustTry(p dc.Principal, directives string) {
	c.t.Helper()
	if err := c.try(p, directives); err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) mustControl(p dc.Principal, name string, verbs ...work.Control_Verb) {
	c.t.Helper()
	for _, verb := range verbs {
		if err := c.control(p, name, verb, 0); err != nil {
			c.t.Fatal(err)
		}
	}
}

func TestBatchesSelects(t *testing.T) {
	simulate(t, 0, func(c *cluster) {
		ada, bob := login(1000), login(1001)
		c.mustTry(ada, "old")                                                // 1
		c.mustTry(ada, "fit slurm array=1,5,7 sbatch.name=Fit sbatch.array") // 2 to 4
		c.mustTry(bob, "plain")                                              // 5
		c.mustTry(bob, "web type=service")                                   // 6
		c.mustTry(bob, "removed")                                            // 7
		c.mustControl(bob, "removed", work.Control_STOP, work.Control_FORGET)
		c.mustControl(ada, "old", work.Control_STOP)
		time.Sleep(time.Second)
		later := c.job("old").EndedMs + 1
		c.mustControl(ada, "old", work.Control_START, work.Control_STOP) // 8
		for _, test := range []struct {
			q    work.BatchQuery
			want string
		}{
			{work.BatchQuery{}, "fit-2 plain"},
			{work.BatchQuery{SinceMs: new(int64)}, "fit-2 plain old/runs/1 old"},
			{work.BatchQuery{SinceMs: &later}, "fit-2 plain old"},
			{work.BatchQuery{IDs: []uint64{4}}, "fit-2"},
			{work.BatchQuery{IDs: []uint64{5, 3, 2, 1, 3}}, "old/runs/1 fit-2 plain"},
			{work.BatchQuery{IDs: []uint64{0, 6, 7, 9, 1<<64 - 1}}, ""},
			{work.BatchQuery{Mine: true}, "plain"},
			{work.BatchQuery{UIDs: []uint32{1000}}, "fit-2"},
			{work.BatchQuery{UIDs: []uint32{1000}, Mine: true}, "fit-2 plain"},
			{work.BatchQuery{Names: []string{"Fit"}}, "fit-2"},
			{work.BatchQuery{Names: []string{"fit-2", "plain"}}, "plain"},
		} {
			var got []string
			for _, j := range c.batches(bob, test.q) {
				got = append(got, j.Dir)
			}
			if strings.Join(got, " ") != test.want {
				t.Errorf("%+v: got %q, want %q", test.q, got, test.want)
			}
		}
	})
}

func TestBatchesKeepsToThePolicyAndTheOwner(t *testing.T) {
	simulate(t, 0, func(c *cluster) {
		const paths = " workdir=/dc/data/secret stdin=/dc/data/secret stdout=/dc/data/secret stderr=/dc/data/secret"
		c.mustTry(login(1000), "a"+paths)
		c.mustTry(login(1000), "b slurm sbatch.name=b sbatch.comment=secret sbatch.command=secret"+paths)
		c.policy(false, "deny user:1002 read /dc/jobs/a\ndeny job:spy read /dc/jobs/a/spec\n")
		task := login(1000)
		task.Job = "spy"
		for what, test := range map[string]struct {
			who           dc.Principal
			jobs, secrets int
		}{
			"the owner":                {login(1000), 2, 10},
			"root":                     {admin, 2, 10},
			"root on a worker":         {onWorker(login(0)), 2, 0},
			"another user":             {login(1001), 2, 0},
			"one whose uid is trusted": {dc.Principal{UID: 1001}, 2, 0},
			"one who may not read a":   {login(1002), 1, 0},
			"a task without a's spec":  {task, 2, 6},
		} {
			for _, q := range []work.BatchQuery{{}, {IDs: []uint64{1, 2}}} {
				jobs, secrets := c.batches(test.who, q), 0
				for _, j := range jobs {
					secrets += strings.Count(fmt.Sprint(*j), "secret")
				}
				if len(jobs) != test.jobs || secrets != test.secrets {
					t.Errorf("%s gets %d jobs with %d private fields, want %+v", what, len(jobs), secrets, test)
				}
			}
		}
	})
}

func TestBatchesGivesEachJobOnceThoughTheyEndBetweenPages(t *testing.T) {
	simulate(t, 0, func(c *cluster) {
		ada, ids := login(1000), []uint64(nil)
		for i := range dc.MaxScanPage + 2 {
			c.mustTry(ada, fmt.Sprint("j", i))
			ids = append(ids, uint64(i+1))
		}
		for _, q := range []work.BatchQuery{{IDs: ids}, {SinceMs: new(int64)}, {SinceMs: new(int64)}} {
			var got []uint64
			err := c.jobs.Batches(c.as(ada), q, func(j *work.BatchJob) error {
				if got = append(got, j.ID); len(got) == 1 && q.IDs == nil {
					for _, id := range ids {
						err := c.jobs.Control(c.as(ada), &work.Control{Job: id, Verb: work.Control_STOP})
						if err != nil {
							return err
						}
					}
				}
				return nil
			})
			if slices.Sort(got); err != nil || !slices.Equal(got, ids) {
				t.Errorf("got %d jobs, %v; want each of %d once", len(got), err, len(ids))
			}
		}
	})
}

func TestBatchesGivesTheTasksOfALargeArray(t *testing.T) {
	simulate(t, 0, func(c *cluster) {
		ada, stopped := login(1000), []uint32{0, dc.MaxPlanSteps - 1, dc.MaxPlanSteps, 3 * dc.MaxPlanSteps}
		c.mustTry(ada, "big slurm array=0-19999")
		for _, task := range stopped {
			err := c.jobs.Control(c.as(ada), &work.Control{Job: 1, Verb: work.Control_STOP, Task: &task})
			if err != nil {
				t.Fatal(err)
			}
		}
		var got []uint32
		for _, task := range c.batches(ada, work.BatchQuery{IDs: []uint64{20000}})[0].Tasks {
			got = append(got, task.Task)
		}
		if !slices.Equal(got, stopped) {
			t.Errorf("got the tasks %v, want %v", got, stopped)
		}
	})
}

func TestBatchesNamesAnOlderLeader(t *testing.T) {
	local := rpc.NewLocal()
	dcpb.RegisterJobsServer(local, dcpb.UnimplementedJobsServer{})
	ctx := dc.WithPrincipal(t.Context(), login(1000))
	err := jobsOf(1, &wire{ClientConnInterface: local}).Batches(ctx, work.BatchQuery{}, nil)
	if !errors.Is(err, dc.Unsupported) || !strings.Contains(err.Error(), "a release before 0.13") {
		t.Errorf("got %v, want an error that names the release", err)
	}
}

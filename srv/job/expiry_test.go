package job_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
	"missingos/storage"
)

// keep is how long these tests keep ended jobs.
const keep = 2 * time.Hour

func (c *cluster) keepFor(d time.Duration) {
	c.t.Helper()
	if _, err := c.jobs.Configure(c.as(dc.Principal{}), &work.Settings{KeepMs: d.Milliseconds()}); err != nil {
		c.t.Fatal(err)
	}
}

// age lets more time pass than ended jobs are kept.
func (c *cluster) age() { time.Sleep(keep + 3*time.Minute) }

func (c *cluster) changeLeader() {
	c.rep.Resign()
	c.rep.Lead()
	time.Sleep(5 * time.Second)
}

func (c *cluster) stop(names ...string) {
	c.t.Helper()
	for _, name := range names {
		c.mustControl(ownerOfJobs, name, work.Control_STOP)
		c.within(time.Minute, name+" has ended", func() bool { return c.job(name).Ended() })
	}
}

// wantJobs compares the names of all jobs.
func (c *cluster) wantJobs(want string) {
	c.t.Helper()
	jobs, err := c.jobs.List(c.t.Context(), "", dc.MaxPlanSteps)
	var names []string
	for _, j := range jobs {
		names = append(names, j.Name)
	}
	if got := strings.Join(names, " "); err != nil || got != want {
		c.t.Errorf("the jobs are %q (%v), want %q", got, err, want)
	}
}

func (c *cluster) wantRuns(name string, want int) {
	c.t.Helper()
	if runs, err := c.jobs.Runs(c.t.Context(), name); err != nil || len(runs) != want {
		c.t.Errorf("%s has %d runs (%v), want %d", name, len(runs), err, want)
	}
}

func TestAServiceThatHasEndedIsKeptUntilItIsRemovedOrRunsAgain(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.keepFor(keep)
		c.submit("web type=service" + small)
		c.submit("agent type=system" + small)
		c.submit(`nightly type=cron schedule="@every 1000h" env=LIVES=1s` + small)
		c.submit("migration type=service restart.on=never env=LIVES=1s" + small)
		c.submit("batch" + small)
		c.runSSHSession()
		c.mustControl(ownerOfJobs, "nightly", work.Control_START)
		time.Sleep(time.Minute)
		c.stop("web", "agent", "nightly", "batch", "session")
		c.age()
		c.wantJobs("agent migration nightly web")
		c.wantRuns("nightly", 1)

		c.mustControl(ownerOfJobs, "web", work.Control_START)
		time.Sleep(2 * time.Minute)
		c.wantRuns("web", 1)
		c.changeLeader()
		c.age()
		c.wantJobs("agent migration nightly web")

		id := c.job("agent").Id
		c.mustControl(ownerOfJobs, "agent", work.Control_FORGET)
		c.submit("migration env=LIVES=1s" + small)
		time.Sleep(time.Minute)
		c.age()
		c.wantJobs("nightly web")
		if _, err := c.jobs.Job(c.t.Context(), id); !errors.Is(err, dc.NotFound) {
			c.t.Errorf("reading the removed job gives %v, want that it is gone", err)
		}
	})
}

func TestAJobIsKeptWhileAnotherNamesItInAfter(t *testing.T) {
	const web = "web type=service after=second" + small
	simulate(t, 1, func(c *cluster) {
		c.keepFor(keep)
		c.submit("first env=LIVES=1s" + small)
		c.submit("second after=first env=LIVES=1s" + small)
		c.submit(web)
		c.submit("other type=service after=second" + small)
		time.Sleep(time.Minute)
		c.age()
		c.wantJobs("other second web") // or a chain of jobs would keep all its history
		c.stop("web")
		c.submit("other type=service" + small)
		c.changeLeader()
		c.age()
		c.wantJobs("other second web")
		c.submit(web)
		c.within(time.Minute, "it runs", func() bool { return c.process("web/0") != nil })
		c.stop("web")
		c.mustControl(ownerOfJobs, "web", work.Control_FORGET)
		time.Sleep(2 * time.Minute)
		c.wantJobs("other")
	})
}

func TestAJobThatExpiresDuringASubmissionIsKeptOrTheSubmissionRefused(t *testing.T) {
	const web = "web type=service after=first"
	t.Run("the removal has begun", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			removing := make(chan struct{}, 1)
			c := newClusterWith(t, 1, func(cfg *job.Config) {
				cfg.Discard = func(context.Context, uint64) error {
					removing <- struct{}{}
					time.Sleep(time.Second)
					return nil
				}
			}, func(*replica.Kind) {})
			c.keepFor(keep)
			c.submit("first env=LIVES=1s" + small)
			<-removing
			if err := c.try(ownerOfJobs, web); !errors.Is(err, dc.NotFound) {
				t.Errorf("the submission gives %v, want a refusal", err)
			}
			time.Sleep(time.Minute)
			c.wantJobs("")
		})
	})
	t.Run("the submission has begun", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var slow atomic.Bool
			c := newClusterWith(t, 1, func(*job.Config) {}, func(kind *replica.Kind) {
				lead := kind.Lead
				kind.Lead = func(ctx context.Context, r replica.Replica) { lead(ctx, slowReplica{r, &slow}) }
			})
			c.submit("first env=LIVES=1s" + small)
			c.submit("other env=LIVES=1s" + small)
			c.age()
			slow.Store(true)
			submitted := make(chan error)
			go func() { submitted <- c.try(ownerOfJobs, web) }()
			synctest.Wait()
			c.keepFor(keep)
			c.mustControl(ownerOfJobs, "other", work.Control_FORGET) // which begins a pass at once
			want(t, "the submission", <-submitted, "")
			time.Sleep(10 * time.Minute)
			c.wantJobs("first web")
		})
	})
}

// A slowReplica takes a second for the proposal of the job web, once.
type slowReplica struct {
	replica.Replica
	armed *atomic.Bool
}

func (r slowReplica) Propose(ctx context.Context, id dc.RequestID, body []byte) ([]byte, error) {
	if bytes.Contains(body, []byte("name=web")) && r.armed.Swap(false) {
		time.Sleep(time.Second)
	}
	return r.Replica.Propose(ctx, id, body)
}

func TestAJobGoesWithTheLastBatchJobThatNamesIt(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.keepFor(keep)
		c.submit("first env=LIVES=1s" + small)
		c.submit("second after=first" + small)
		time.Sleep(time.Minute)
		c.age()
		c.stop("second")
		time.Sleep(time.Hour)
		c.wantJobs("first second")
		c.age()
		c.wantJobs("")
	})
}

func TestALongerTimeToKeepAlsoHoldsForAJobWhoseUseEnds(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.keepFor(keep)
		c.submit("first env=LIVES=1s" + small)
		c.submit("web type=service after=first" + small)
		time.Sleep(time.Minute)
		c.age()
		c.keepFor(2 * keep)
		c.submit("web type=service" + small)
		time.Sleep(time.Hour)
		c.wantJobs("first web")
		c.age()
		c.wantJobs("web")
	})
}

// Release 0.15 has let such jobs expire, and a user may remove one.
func TestARunningServiceTakesItsOwnSpecAfterTheJobInItsAfterHasGone(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("first env=LIVES=1s" + small)
		c.submit("web type=service after=first" + small)
		time.Sleep(time.Minute)
		c.mustControl(ownerOfJobs, "first", work.Control_FORGET)
		for range 2 {
			want(c.t, "its own spec", c.try(ownerOfJobs, "web type=service after=first"), "")
		}
		if err := c.try(ownerOfJobs, "web type=service after=first after=frist"); !errors.Is(err, dc.NotFound) {
			c.t.Errorf("a new name that no job has gives %v, want a refusal", err)
		}
		c.stop("web")
		if err := c.try(ownerOfJobs, "web type=service after=first"); !errors.Is(err, dc.NotFound) {
			c.t.Errorf("a new run, which would have to wait, gives %v, want a refusal", err)
		}
	})
}

func TestARestoredClusterKeepsTheSameJobs(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.keepFor(keep)
		c.submit("first env=LIVES=1s" + small)
		c.submit("unused env=LIVES=1s" + small)
		c.submit("interrupted after=first" + small)
		c.submit("stopped type=service" + small)
		time.Sleep(time.Minute)
		c.stop("stopped")
	}, func(c *restoredCluster) {
		c.before016.Store(true)
		c.age()
		c.wantJobs("first interrupted stopped")
		c.before016.Store(false)
		c.submit("interrupted" + small)
		time.Sleep(2 * time.Minute)
		c.wantJobs("interrupted stopped")
		c.wantRuns("interrupted", 1)
	})
}

// A countingReplica counts the rows that the leader's background tasks read.
type countingReplica struct {
	replica.Replica
	rows *atomic.Int64
}

type countingReader struct {
	storage.Reader
	rows *atomic.Int64
}

func (r countingReplica) View(ctx context.Context, read func(storage.Reader) error) error {
	return r.Replica.View(ctx, func(rd storage.Reader) error { return read(countingReader{rd, r.rows}) })
}

func (r countingReplica) Local(read func(storage.Reader) error) error {
	return r.Replica.Local(func(rd storage.Reader) error { return read(countingReader{rd, r.rows}) })
}

func (r countingReader) Get(key []byte) ([]byte, bool) {
	r.rows.Add(1)
	return r.Reader.Get(key)
}

func (r countingReader) Scan(span storage.Span) iter.Seq2[[]byte, []byte] {
	return func(yield func([]byte, []byte) bool) {
		for key, value := range r.Reader.Scan(span) {
			if r.rows.Add(1); !yield(key, value) {
				return
			}
		}
	}
}

func TestKeptServicesHaveALimitAndDoNotSlowTheExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var rows atomic.Int64
		c := newClusterWith(t, 0, func(*job.Config) {}, func(kind *replica.Kind) {
			lead := kind.Lead
			kind.Lead = func(ctx context.Context, r replica.Replica) { lead(ctx, countingReplica{r, &rows}) }
		})
		c.keepFor(keep)
		for i := range dc.MaxUserJobs {
			name := fmt.Sprint("s", i)
			want(t, name, c.try(ownerOfJobs, name+" type=service"), "")
			c.mustControl(ownerOfJobs, name, work.Control_STOP)
		}
		c.age()
		err := c.try(ownerOfJobs, "another type=service")
		if !errors.Is(err, dc.NoSpace) || !strings.Contains(err.Error(), "MaxUserJobs") {
			t.Errorf("one more service gives %v, want a refusal that names the limit", err)
		}
		want(t, "another user's service", c.try(dc.Principal{UID: 1001}, "other type=service"), "")
		want(t, "a batch job", c.try(ownerOfJobs, "batch"), "")
		c.stop("batch")
		rows.Store(0)
		if c.age(); c.job("batch") != nil || rows.Load() > dc.MaxUserJobs/2 {
			t.Errorf("after %d rows were read there is %v; want it gone, without a look at the kept jobs",
				rows.Load(), c.job("batch"))
		}
		want(t, "a kept service", c.try(ownerOfJobs, "s0 type=service"), "")
		c.mustControl(ownerOfJobs, "s1", work.Control_FORGET)
		time.Sleep(time.Second)
		want(t, "one more service, after a removal", c.try(ownerOfJobs, "another type=service"), "")
	})
}

package job_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/edit"
	machine "missingos/storage/machine/job"
)

// oldNodes is the size of the cluster that is backed up. The restored one has as many, with the next ids.
const oldNodes = 2

// A restoredCluster has switches for what the jobs' leader asks of the rest of the cluster.
type restoredCluster struct {
	*cluster
	secretsLost, blocksMissing, before016 atomic.Bool
}

type rows map[string][]byte

func readRows(r storage.Reader) rows {
	all := rows{}
	for key, value := range r.Scan(storage.Span{}) {
		all[string(key)] = bytes.Clone(value)
	}
	return all
}

func (all rows) write(tx storage.Tx) {
	for _, key := range slices.Sorted(maps.Keys(all)) {
		tx.Set([]byte(key), all[key])
	}
}

// seeded is a state machine that begins with rows.
type seeded struct {
	storage.Machine
	rows rows
}

func (m *seeded) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	m.rows.write(tx)
	m.rows = nil
	return m.Machine.Apply(tx, body)
}

// acrossRestore runs before on one cluster, and after on another that is restored from it an hour later. It does so
// with the records of this release's restore, and with those of 0.15.
func acrossRestore(t *testing.T, before func(*cluster), after func(*restoredCluster)) {
	var backup rows
	var later time.Time
	simulate(t, oldNodes, func(c *cluster) {
		before(c)
		later = time.Now().Add(time.Hour)
		if err := c.rep.Local(func(r storage.Reader) error { backup = readRows(r); return nil }); err != nil {
			t.Fatal(err)
		}
	})
	for _, release := range []string{"0.16", "0.15"} {
		t.Run(release, func(t *testing.T) {
			restored := restoreRows(t, backup, later, release == "0.15")
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(later) + time.Second)
				after(startRestored(t, restored))
			})
		})
	}
}

func restoreRows(t *testing.T, backup rows, at time.Time, as015 bool) (restored rows) {
	e, err := edit.Open(t.TempDir(), at.UnixMilli())
	if err != nil {
		t.Fatal(err)
	}
	e.Do(backup.write)
	machine.Restore(e, 1_000_000)
	e.View(func(r storage.Reader) { restored = readRows(r) })
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}
	for key, value := range restored {
		if j := new(work.Job); as015 && key[0] == 'J' {
			if err := proto.Unmarshal(value, j); err != nil {
				t.Fatal(err)
			}
			j.Interrupted = nil
			restored[key], _ = proto.Marshal(j)
		}
	}
	return restored
}

func startRestored(t *testing.T, restored rows) *restoredCluster {
	c := &restoredCluster{}
	c.cluster = newClusterWith(t, 0, func(cfg *job.Config) {
		cfg.Cluster, cfg.Restoring = "new", c.blocksMissing.Load
		cfg.Former = func(id dc.NodeID) bool { return id <= oldNodes }
		cfg.CheckSecrets = func(_ context.Context, _ uint32, names []string) error {
			if c.secretsLost.Load() {
				return dc.Errorf(dc.NotFound, "", "", "the secret %s is lost", names[0])
			}
			return nil
		}
		cfg.Formats = cfg.Formats.With(dc.Format016, func() error {
			if c.before016.Load() {
				return dc.Errorf(dc.Unsupported, "", "", "the upgrade is not finalized")
			}
			return nil
		})
	}, func(kind *replica.Kind) {
		kind.Machine = func() storage.Machine { return &seeded{machine.New(), restored} }
	})
	c.nodes = make([]*node, oldNodes)
	for range oldNodes {
		c.nodes = append(c.nodes, c.node(dc.NodeID(len(c.nodes)+1)))
	}
	time.Sleep(time.Second)
	return c
}

var ownerOfJobs = dc.Principal{UID: 1000}

func (c *restoredCluster) listed(p dc.Principal) map[string]*work.Restored {
	c.t.Helper()
	all := map[string]*work.Restored{}
	for after := ""; ; {
		jobs, next, err := c.jobs.Restored(c.as(p), after)
		if err != nil {
			c.t.Fatal(err)
		}
		for _, j := range jobs {
			all[j.Name] = j
		}
		if after = next; next == "" {
			return all
		}
	}
}

func (c *restoredCluster) wantListed(p dc.Principal, want ...string) {
	c.t.Helper()
	if got := slices.Sorted(maps.Keys(c.listed(p))); !slices.Equal(got, want) {
		c.t.Errorf("the restored jobs are %v, want %v", got, want)
	}
}

func (c *restoredCluster) wantState(name string, state work.Restored_State, says string) {
	c.t.Helper()
	if j := c.listed(dc.Principal{})[name]; j == nil || j.State != state || !strings.Contains(j.Why, says) {
		c.t.Errorf("%s is listed as {%v}, want %v with %q", name, j, state, says)
	}
}

func (c *restoredCluster) resume(names ...string) {
	c.t.Helper()
	for _, name := range names {
		c.mustControl(ownerOfJobs, name, work.Control_RESUME)
	}
}

func (c *restoredCluster) wantRefused(name, says string) {
	c.t.Helper()
	if err := c.control(ownerOfJobs, name, work.Control_RESUME, 0); !strings.Contains(fmt.Sprint(err), says) {
		c.t.Errorf("resuming %s gives %v, want %q", name, err, says)
	}
}

func (c *cluster) awaitPhase(name string, phase work.Job_Phase) {
	c.t.Helper()
	c.within(5*time.Minute, name+" is "+work.Word(phase), func() bool { return c.job(name).GetPhase() == phase })
}

const small = " cpu=0.01 memory=8M"

func TestOnlyWhatTheRestoreHasStoppedIsResumed(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		for _, name := range []string{"kept", "stopped-before", "started", "replaced", "removed"} {
			c.submit(name + " type=service" + small)
		}
		c.submit("stopped" + small) // a service would never expire
		c.submit("done env=LIVES=1s" + small)
		c.mustControl(ownerOfJobs, "stopped-before", work.Control_STOP)
		c.awaitPhase("done", work.Job_SUCCEEDED)
	}, func(c *restoredCluster) {
		c.wantListed(ownerOfJobs, "kept", "removed", "replaced", "started", "stopped")
		c.mustControl(ownerOfJobs, "stopped", work.Control_STOP)
		c.mustControl(ownerOfJobs, "started", work.Control_START)
		c.mustControl(ownerOfJobs, "removed", work.Control_FORGET)
		c.submit("replaced env=LIVES=1s" + small)
		c.awaitPhase("replaced", work.Job_SUCCEEDED)
		c.wantListed(ownerOfJobs, "kept")
		for _, name := range []string{"stopped", "stopped-before", "done", "replaced"} {
			c.wantRefused(name, "only a job that a restore has stopped")
		}
		c.before016.Store(true)
		c.wantRefused("kept", "not finalized")
		c.before016.Store(false)
		c.resume("kept", "kept")
		c.within(time.Minute, "it runs", func() bool { return c.process("kept/0") != nil })
		c.wantListed(ownerOfJobs)
		time.Sleep(dc.JobAge + time.Hour)
		if c.job("stopped") != nil || c.job("kept").GetRunning() != 1 {
			c.t.Errorf("later there are %v and %v, want only the resumed job", c.job("stopped"), c.job("kept"))
		}
	})
}

func TestFinishedTasksDoNotRunAgainAfterARestore(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.submit("array count=40 parallel=2 env=LIVES=10s" + small)
		c.submit("once count=3 parallel=2 requeue=false env=LIVES=1000s" + small)
		c.within(time.Hour, "18 have succeeded", func() bool { return c.job("array").Succeeded == 18 })
		time.Sleep(2 * time.Second)
		cancel := &work.Control{Job: c.job("array").Id, Verb: work.Control_STOP, Task: new(uint32(18))}
		if err := c.jobs.Control(c.as(ownerOfJobs), cancel); err != nil {
			c.t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
	}, func(c *restoredCluster) {
		id := c.job("array").Id
		c.resume("array")
		c.awaitPhase("array", work.Job_STOPPED)
		started, _, _ := c.counts()
		if j := c.job("array"); j.Id != id || j.Succeeded != 39 || j.Stopped != 1 || started != 21 {
			c.t.Errorf("%d tasks have started, and the job is %v; want 21, and 39 that have succeeded", started, j)
		}
		c.resume("once")
		time.Sleep(time.Hour)
		now, _, _ := c.counts()
		if j := c.job("once"); j.Phase != work.Job_FAILED || j.Failed != 2 || j.Succeeded != 1 || now != started+1 {
			c.t.Errorf("%d tasks have started, and the job is %v; want only the one that had not begun", now-started, j)
		}
	})
}

func TestResumeIsNotSentBeforeTheUpgradeIsFinalized(t *testing.T) {
	closed := dc.Formats{}.With(dc.Format016, func() error { return dc.Unsupported })
	c := client.New(client.Config{Formats: closed}) // it has no connections, so it can ask no leader
	err := client.NewJobs(c).Control(t.Context(), &work.Control{Job: 1, Verb: work.Control_RESUME})
	if !errors.Is(err, dc.Unsupported) {
		t.Errorf("got %v, want the refusal of the gate", err)
	}
}

func TestResumedJobsWaitAgain(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.submit("early env=LIVES=1s" + small)
		for _, name := range []string{"first", "dropped", "removed", "again"} {
			c.submit(name + " env=LIVES=100s" + small)
			c.submit("after-" + name + " after=early," + name + " env=LIVES=1s" + small)
		}
		c.submit("released after=early env=LIVES=100s" + small)
		c.awaitPhase("early", work.Job_SUCCEEDED)
	}, func(c *restoredCluster) {
		c.wantRefused("after-first", "resume that first")
		c.mustControl(ownerOfJobs, "dropped", work.Control_STOP)
		c.mustControl(ownerOfJobs, "removed", work.Control_FORGET)
		c.mustControl(ownerOfJobs, "again", work.Control_START)
		c.wantState("after-removed", work.Restored_BLOCKED, "removed, which is gone")
		c.wantRefused("after-removed", "removed, which is gone")
		c.resume("first", "after-first", "after-dropped", "after-again", "released")
		time.Sleep(time.Minute)
		for name, want := range map[string]work.Job_Phase{
			"after-first": work.Job_WAITING, "after-again": work.Job_WAITING, "after-dropped": work.Job_STOPPED,
			"released": work.Job_RUNNING,
		} {
			if j := c.job(name); j.Phase != want || (j.Top > 0) != (want == work.Job_RUNNING) {
				c.t.Errorf("%s is %v, want %v", name, j, want)
			}
		}
		c.awaitPhase("after-first", work.Job_SUCCEEDED)
		c.awaitPhase("after-again", work.Job_SUCCEEDED)
	})
}

func TestPausesSchedulesAndUpdatesGoOnAfterARestore(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.submit("paused type=service" + small)
		c.mustControl(ownerOfJobs, "paused", work.Control_PAUSE)
		c.submit("frozen type=service" + small)
		if err := c.freeze("frozen", 10*time.Hour, ""); err != nil {
			c.t.Fatal(err)
		}
		c.submit("everywhere type=system" + small)
		c.submit(`nightly schedule="@every 2h" env=LIVES=100s` + small)
		c.mustControl(ownerOfJobs, "nightly", work.Control_START)
		const canary = "web type=service count=3 update.canary=1 update.promote=false" + small
		c.submit(canary)
		c.submit(canary + " env=V=2")
		time.Sleep(30 * time.Second)
	}, func(c *restoredCluster) {
		interrupted := c.job("nightly").Child
		c.resume("paused", "frozen", "everywhere", "nightly", "web")
		time.Sleep(30 * time.Second)
		if j := c.job("paused"); !j.Paused || j.Active() != 0 {
			c.t.Errorf("the paused job is %v", j)
		}
		if j := c.job("frozen"); j.Paused || j.Running != 1 {
			c.t.Errorf("the frozen job is %v, want it running", j)
		}
		tasks, _, err := c.jobs.Tasks(c.t.Context(), c.job("everywhere").Id, 0, 10)
		if err != nil || len(tasks) != oldNodes || c.job("everywhere").Running != oldNodes {
			c.t.Errorf("the system job has the tasks %v (%v), want one on each new node", tasks, err)
		}
		if j := c.job("web"); j.Update != work.Job_CANARY || j.Placed[1] != 2 || j.Placed[2] != 1 {
			c.t.Errorf("the update is %v, want one canary and two tasks of the stable version", j)
		}
		if c.job("nightly").Child != interrupted || c.process("nightly/0") == nil {
			c.t.Errorf("the interrupted run of %v does not run", c.job("nightly"))
		}
		c.within(2*time.Hour, "the next run", func() bool {
			time.Sleep(time.Minute)
			return c.job("nightly").Child != interrupted
		})
		c.mustControl(ownerOfJobs, "paused", work.Control_THAW)
		c.within(time.Minute, "it runs", func() bool { return c.process("paused/0") != nil })
	})
}

func TestAMapReduceJobStartsOverAndItsWaiterFollows(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		const spec = `{name: m, type: mapreduce, input: /dc/data/in, output: /dc/data/d/out, map: cat, cpu: 0.1,
			env: {LIVES: 100s, SAYS: planned 3 splits of 1 files}}`
		if _, err := c.jobs.Submit(c.as(ownerOfJobs), "", []byte(spec)); err != nil {
			c.t.Fatal(err)
		}
		c.submit("later after=m env=LIVES=1s" + small)
		time.Sleep(150 * time.Second)
	}, func(c *restoredCluster) {
		c.resume("m", "later")
		c.awaitPhase("later", work.Job_WAITING)
		time.Sleep(time.Hour)
		if m, later := c.job("m"), c.job("later"); m.Succeeded != 5 || later.Phase != work.Job_SUCCEEDED {
			c.t.Errorf("the jobs are %v and %v, want both to have succeeded", m, later)
		}
	})
}

func TestPullsAndJobsOfSlurmGoOnAfterARestore(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		for _, keys := range []string{"sbatch.hold: true", "sbatch.singleton: true"} {
			if _, err := c.jobs.Submit(c.as(ownerOfJobs), "", sbatchSpec(keys)); err != nil {
				c.t.Fatal(err)
			}
		}
		c.submit("fresh type=service image=registry.invalid/new" + small)
		c.submit("updated type=service" + small)
		c.submit("updated type=service image=registry.invalid/new" + small)
	}, func(c *restoredCluster) {
		c.resume("fit-1", "fit-2", "fresh", "updated")
		time.Sleep(30 * time.Second)
		if held, next := c.job("fit-1"), c.job("fit-2"); !held.Paused || next.Phase != work.Job_WAITING {
			c.t.Errorf("the jobs are %v and %v, want one held and the other waiting for it", held, next)
		}
		c.awaitWhy("fresh", "has been pulling")
		c.awaitWhy("updated", "the update was dropped")
		if j := c.job("updated"); j.Running != 1 {
			c.t.Errorf("the job does not run its last version: %v", j)
		}
		c.mustControl(ownerOfJobs, "fit-1", work.Control_THAW)
		c.awaitPhase("fit-2", work.Job_SUCCEEDED)
	})
}

func TestACronJobThatWasGivenAwayRunsNothingAsItsFormerOwner(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.submit(`nightly schedule="@every 24h"` + small)
		c.mustControl(ownerOfJobs, "nightly", work.Control_START)
		time.Sleep(time.Second)
	}, func(c *restoredCluster) {
		want(c.t, "chown", c.chown(dc.Principal{}, "nightly", "app"), "")
		c.mustControl(login(appUID), "nightly", work.Control_RESUME)
		time.Sleep(time.Minute)
		if p := c.process("nightly/0"); p != nil || c.job("nightly").Phase != work.Job_RUNNING {
			c.t.Errorf("the job is %v, and a task runs: %t", c.job("nightly"), p != nil)
		}
	})
}

func TestWhatCannotBeResumedSaysWhy(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.submit("secret type=service secrets=db" + small)
		c.submit("pinned type=service constraints=node==n1" + small)
		c.submit("large type=service cpu=0.01 memory=1T")
		c.submit("each type=each" + small)
		c.submit("plain type=service" + small)
		c.mustTry(login(1001), "orphan type=service")
	}, func(c *restoredCluster) {
		c.secretsLost.Store(true)
		c.wantState("secret", work.Restored_BLOCKED, "the secret db is lost")
		c.wantRefused("secret", "the secret db is lost")
		c.secretsLost.Store(false)
		c.wantState("secret", work.Restored_STARTABLE, "")
		c.wantState("pinned", work.Restored_BLOCKED, "no node meets the constraint node")
		c.wantState("large", work.Restored_BLOCKED, "no node is large enough for a task (memory")
		c.wantState("each", work.Restored_BLOCKED, "each node of the old cluster")
		c.blocksMissing.Store(true)
		c.wantState("plain", work.Restored_BLOCKED, "restore-blocks")
		c.blocksMissing.Store(false)
		c.policy(false, "")
		c.removeUser(1001)
		c.wantState("orphan", work.Restored_BLOCKED, "dcctl job chown orphan")
		c.policy(true, "deny user:1000 exec /dc/jobs/plain")
		if j := c.listed(admin)["plain"]; !strings.Contains(j.GetWhy(), "its user may not submit it") {
			c.t.Errorf("a job that would be held is listed as %v", j)
		}
		c.policy(false, "")

		c.resume("pinned") // its node may yet come
		c.awaitWhy("pinned", "of 2 nodes, 2 without node")
		loads, err := c.jobs.Loads(c.t.Context(), 0)
		if err != nil || len(loads) != oldNodes || loads[0].Node.Id <= oldNodes {
			c.t.Errorf("the nodes are %v (%v), want only the new ones", loads, err)
		}
	})
}

func TestWhoMayResume(t *testing.T) {
	acrossRestore(t, func(c *cluster) {
		c.policy(true, "")
		c.run(login(1000), "hers type=service")
		c.run(login(1001), "his type=service")
		c.run(admin, "roots type=service host=true")
	}, func(c *restoredCluster) {
		c.policy(true, "")
		c.wantListed(login(1000), "hers")
		c.wantListed(onWorker(admin), "roots")
		c.wantListed(admin, "hers", "his", "roots")
		resume := func(p dc.Principal, name string) error { return c.control(p, name, work.Control_RESUME, 0) }
		want(c.t, "a stranger", resume(login(1000), "his"), "belongs to user 1001")
		want(c.t, "a stranger's stop", c.control(login(1000), "his", work.Control_STOP, 0), "belongs to user 1001")
		want(c.t, "a host job from a worker", resume(onWorker(admin), "roots"), "worker")
		narrowed := login(1000, dc.Grant{Path: "jobs", Write: true})
		want(c.t, "a narrowed login", resume(narrowed, "hers"), "needs mounts")
		if err := c.control(admin, "his", work.Control_ABANDON, 0); !errors.Is(err, dc.Invalid) {
			c.t.Errorf("the leader's own verb gives %v", err)
		}
		want(c.t, "the owner", resume(login(1000), "hers"), "")
		want(c.t, "an administrator", resume(admin, "his"), "")
		c.within(time.Minute, "it runs", func() bool { return c.process("his/0") != nil })
		if task := c.process("his/0").task; task.Owner.Uid != 1001 || task.Via.Subject != 1001 {
			c.t.Errorf("the task runs as %v for %v, want its owner", task.Owner, task.Via)
		}
	})
}

func TestTheListOfRestoredJobsHasPages(t *testing.T) {
	const jobs = 300
	acrossRestore(t, func(c *cluster) {
		for i := range jobs {
			c.mustTry(login(1000+uint32(i/(jobs-1))), fmt.Sprintf("j%03d constraints=node==none", i))
		}
	}, func(c *restoredCluster) {
		c.wantListed(login(1001), "j299")
		if got := len(c.listed(dc.Principal{})); got != jobs {
			c.t.Errorf("%d jobs are listed, want %d", got, jobs)
		}
	})
}

package job_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/srv/replica"
)

// withSource runs a test on a cluster in which the disk's source can be moved away.
func withSource(t *testing.T, test func(c *cluster, moved *atomic.Bool)) {
	synctest.Test(t, func(t *testing.T) {
		var moved atomic.Bool
		test(newClusterWith(t, 1, func(cfg *job.Config) {
			cfg.Files.Find = func(context.Context, string) (job.FoundSource, error) {
				if moved.Load() {
					return job.FoundSource{}, nil
				}
				return job.FoundSource{Ino: diskDir, Image: diskImage}, nil
			}
		}, func(*replica.Kind) {}), &moved)
	})
}

// fail ends a task's attempt, and waits until the leader has looked at the sources twice.
func (c *cluster) fail(task string) {
	c.process(task).Order(shim.Order{Fail: "a crash"})
	time.Sleep(25 * time.Second)
}

const slowRestarts = " restart.delay=50s"

func TestASourceThatGoesBetweenTwoAttemptsIsNotCreatedAgain(t *testing.T) {
	for name, meanwhile := range map[string]func(c *cluster){
		"nothing":      func(*cluster) {},
		"a new leader": (*cluster).changeLeader,
		"another job has had the disk": func(c *cluster) {
			c.submit("shell env=LIVES=1s volumes=/v=/dc/data/d:disk=1G" + small)
			c.awaitPhase("shell", work.Job_SUCCEEDED)
			time.Sleep(11 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSource(t, func(c *cluster, moved *atomic.Bool) {
				c.run(ownerOfJobs, "db"+withDisk+slowRestarts)
				c.fail("db/0")
				meanwhile(c)
				moved.Store(true)
				c.awaitWhy("db", "which was removed or moved")
				if time.Sleep(time.Hour); c.process("db/0") != nil {
					t.Fatal("it runs without its source")
				}
				if err := c.jobs.RemoveVolume(c.as(ownerOfJobs), "/dc/data/d"); err != nil {
					t.Fatal(err)
				}
				c.within(time.Minute, "it starts empty", func() bool { return c.process("db/0") != nil })
			})
		})
	}
}

func TestASourceMayGoAtOnceWhenNoTaskWillRunWithIt(t *testing.T) {
	for name, test := range map[string]struct {
		directives string
		end        func(c *cluster)
	}{
		"stopped between attempts": {slowRestarts, func(c *cluster) { c.fail("db/0"); c.stop("db") }},
		"scaled down between attempts": {slowRestarts, func(c *cluster) {
			c.fail("db/0")
			want(c.t, "scale", c.control(ownerOfJobs, "db", work.Control_SCALE, 0), "")
		}},
		"failed for good": {" restart.on=never", func(c *cluster) {
			c.process("db/0").Order(shim.Order{Fail: "a crash"})
			c.awaitPhase("db", work.Job_FAILED)
		}},
		"updated to no disk": {"", func(c *cluster) {
			old := c.process("db/0")
			want(c.t, "update", c.try(ownerOfJobs, "db type=service"), "")
			c.within(time.Minute, "the update", func() bool { p := c.process("db/0"); return p != nil && p != old })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withSource(t, func(c *cluster, moved *atomic.Bool) {
				c.run(ownerOfJobs, "db"+withDisk+test.directives)
				test.end(c)
				moved.Store(true)
				c.run(ownerOfJobs, "next"+withDisk)
			})
		})
	}
}

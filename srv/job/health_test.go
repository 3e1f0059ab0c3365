package job_test

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func (c *cluster) health(name string) *work.Health {
	c.t.Helper()
	j, err := c.jobs.Job(c.t.Context(), c.job(name).Id)
	if err != nil {
		c.t.Fatal(err)
	}
	return j.Health
}

// keeps waits for a job to get a problem, or to lose it, and then checks that this lasts.
func (c *cluster) keeps(name, problem string) {
	c.t.Helper()
	c.within(10*time.Minute, name+" has the problem "+problem, func() bool {
		return c.health(name).GetProblem() == problem
	})
	for range 300 {
		time.Sleep(3 * time.Second)
		if synctest.Wait(); c.health(name).GetProblem() != problem {
			c.t.Fatalf("at %v, %s has the health %v and not %q", c.now(), name, c.health(name), problem)
		}
	}
}

func TestACrashLoopShowsAtEveryMomentUntilItIsFixed(t *testing.T) {
	for _, directives := range []string{"env=LIVES=6s", "env=LIVES=6s restart.within=30s", "env=LIVES=90s"} {
		simulate(t, 1, func(c *cluster) {
			c.submit("s type=service " + directives)
			c.keeps("s", "restart-loop")
			c.submit("s type=service")
			c.keeps("s", "")
		})
	}
}

func TestOneCrashIsCountedButNoProblem(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service")
		c.process("s/0").endAfter(0, shim.Exit{Code: 1})
		c.within(time.Minute, "the failure is counted", func() bool { return c.health("s").GetFailures() == 1 })
		if c.keeps("s", ""); c.health("s") != nil {
			c.t.Errorf("long after the crash: %v", c.health("s"))
		}
	})
}

func TestAServiceThatIsNotReadyForAMinuteShows(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("sick type=service health.command=check")
		c.submit("huge type=service cpu=900")
		c.process("sick/0").sick.Store(true)
		if c.health("huge") != nil {
			c.t.Errorf("at its start: %v", c.health("huge"))
		}
		c.keeps("sick", "not-ready")
		c.keeps("huge", "not-ready")
		c.process("sick/0").sick.Store(false)
		c.keeps("sick", "")
	})
}

func TestACronJobShowsUntilARunSucceeds(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("cron schedule=@yearly")
		owner := dc.WithPrincipal(c.t.Context(), dc.Principal{UID: 1000})
		for i, want := range []uint32{0, 1, 2, 0} {
			start := &work.Control{Job: c.job("cron").Id, Verb: work.Control_START}
			if err := c.jobs.Control(owner, start); err != nil {
				c.t.Fatal(err)
			}
			c.within(time.Minute, "a run begins", func() bool { return c.process("cron/0") != nil })
			c.process("cron/0").endAfter(0, shim.Exit{Code: int(want)})
			time.Sleep(time.Minute)
			list, err := c.jobs.List(c.t.Context(), "", 10)
			if err != nil {
				c.t.Fatal(err)
			}
			if h := list[0].Health; h.GetFailures() != want || (h.GetProblem() == "runs-failing") != (want > 0) {
				c.t.Errorf("after run %d: %v", i, h)
			}
		}
	})
}

func TestOldCrashesAreNoLoopWhenTheNodeIsDrained(t *testing.T) {
	for _, within := range []string{"5m", "24h"} {
		simulate(t, 2, func(c *cluster) {
			c.submit("s type=service restart.within=" + within)
			for range 3 {
				c.process("s/0").endAfter(0, shim.Exit{Code: 1})
				time.Sleep(30 * time.Second)
			}
			if got := c.health("s").GetProblem(); got != "restart-loop" {
				c.t.Fatalf("after three crashes: %q", got)
			}
			time.Sleep(time.Hour)
			before := c.process("s/0")
			c.host(before).draining.Store(true)
			c.within(time.Minute, "it runs on the other node", func() bool {
				if got := c.health("s").GetProblem(); got != "" {
					c.t.Fatalf("while it moves: %q", got)
				}
				now := c.process("s/0")
				return now != nil && now != before && c.job("s").GetReady() == 1
			})
		})
	}
}

func TestTheStartIntervalHoldsUntilTheCheckPasses(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service health.command=check health.interval=1h health.grace=1h health.start-interval=2s " +
			"health.failures=1 env=STARTS_SICK=1")
		well := &c.process("s/0").sick
		if time.Sleep(2 * time.Minute); c.job("s").Ready != 0 {
			c.t.Fatal("the task is ready too early")
		}
		well.Store(true)
		c.within(5*time.Second, "the task is ready", func() bool { return c.job("s").Ready == 1 })
		well.Store(false)
		if time.Sleep(time.Minute); c.job("s").Ready != 1 {
			c.t.Error("the task was checked again before its interval")
		}
	})
}

package job_test

import (
	"errors"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func (c *cluster) freeze(name string, d time.Duration, reason string) error {
	f := &work.Freeze{ForMs: d.Milliseconds(), Reason: reason}
	return c.jobs.Control(c.as(login(1000)), &work.Control{Job: c.job(name).Id, Verb: work.Control_PAUSE, Freeze: f})
}

func TestAFreezeEndsOnTimeUnderANewLeader(t *testing.T) {
	for _, spec := range []string{"s type=service count=2", "s cpu=1000", "s after=first"} {
		simulate(t, 2, func(c *cluster) {
			c.submit("first")
			c.submit(spec)
			want(c.t, "freezing", c.freeze("s", time.Hour, "one"), "")
			c.rep.Resign()
			c.rep.Lead()
			want(c.t, "shortening", c.freeze("s", 20*time.Second, "two"), "")
			time.Sleep(10 * time.Second)
			want(c.t, "extending", c.freeze("s", time.Minute, "three"), "")
			c.rep.Resign()
			c.rep.Lead()
			time.Sleep(58 * time.Second)
			if j := c.job("s"); !j.Paused || j.Freeze.Reason != "one" {
				c.t.Fatalf("%s is not frozen for the first reason: %v", spec, j)
			}
			c.within(4*time.Second, spec+" thaws", func() bool { return !c.job("s").Paused })
		})
	}
}

func TestAFrozenServiceKeepsItsEndpointsAndIsNotChecked(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service ports=p=80 live.command=true")
		task := c.process("s/0")
		want(c.t, "freezing", c.freeze("s", time.Minute, ""), "")
		task.sick.Store(true)
		time.Sleep(55 * time.Second)
		c.within(0, "an endpoint", c.endpoints(1))
		c.within(0, "the same attempt", func() bool { return c.process("s/0") == task })
		c.within(time.Minute, "its check fails after the thaw", func() bool { return c.process("s/0") != task })
	})
}

func TestAPlacedTaskBeginsOnlyAfterTheThaw(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.nodes[0].wire.cut.Store(true)
		time.Sleep(3 * time.Second) // for the heartbeat that the leader holds
		c.submit("s")
		want(c.t, "freezing", c.freeze("s", time.Minute, ""), "")
		c.nodes[0].wire.cut.Store(false)
		time.Sleep(55 * time.Second)
		c.within(0, "placed, and not begun", func() bool { return c.job("s").Active() == 1 && c.process("s/0") == nil })
		c.within(10*time.Second, "it begins", func() bool { return c.process("s/0") != nil })
	})
}

func TestAFreezeDoesNotEndAPause(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s")
		want(c.t, "freezing", c.freeze("s", time.Second, ""), "")
		want(c.t, "pausing", c.control(login(1000), "s", work.Control_PAUSE, 0), "")
		want(c.t, "freezing again", c.freeze("s", time.Second, ""), "")
		time.Sleep(time.Minute)
		c.within(0, "still paused", func() bool { return c.job("s").Paused })
	})
}

func TestAFreezeNeedsTheFormatGateAndHidesItsReason(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s")
		c.mixed.Store(true)
		if err := c.freeze("s", time.Minute, ""); !errors.Is(err, dc.Unsupported) {
			c.t.Errorf("beside release 0.11: %v", err)
		}
		c.mixed.Store(false)
		want(c.t, "freezing", c.freeze("s", time.Minute, "a log line"), "")
		for uid, reason := range map[uint32]string{1000: "a log line", 1001: "", 0: ""} {
			ctx := c.as(onWorker(login(uid)))
			named, _ := c.jobs.Named(ctx, "s")
			byID, _ := c.jobs.Job(ctx, named.Id)
			list, _ := c.jobs.List(ctx, "", 1)
			runs, _ := c.jobs.Runs(ctx, "s")
			for i, j := range []*work.Job{named, byID, list[0], runs[0]} {
				if j.Freeze.Reason != reason {
					c.t.Errorf("query %d of user %d has the reason %q, want %q", i, uid, j.Freeze.Reason, reason)
				}
			}
		}
	})
}

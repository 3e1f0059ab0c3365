package job_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func simulate(t *testing.T, nodes int, test func(*cluster)) {
	synctest.Test(t, func(t *testing.T) { test(newCluster(t, nodes)) })
}

func (c *cluster) submit(directives string) {
	c.t.Helper()
	if _, err := c.jobs.Submit(dc.WithPrincipal(c.t.Context(), dc.Principal{UID: 1000}), "", []byte("#!/bin/sh\n#dc name="+directives)); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(500 * time.Millisecond)
	synctest.Wait()
}

// job is nil if it cannot be read.
func (c *cluster) job(name string) *work.Job {
	j, _ := c.jobs.Named(c.t.Context(), name)
	return j
}

func (c *cluster) process(name string) *process {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.alive[name]
}

func (c *cluster) counts() (started, succeeded int, log string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.started, c.succeeded, string(c.log)
}

func (c *cluster) endpoints(n int) func() bool {
	return func() bool {
		list, err := c.jobs.Endpoints(c.t.Context(), "s")
		return err == nil && len(list) == n
	}
}

func (c *cluster) within(d time.Duration, what string, holds func() bool) {
	c.t.Helper()
	for end := time.Now().Add(d); ; time.Sleep(50 * time.Millisecond) {
		if synctest.Wait(); holds() { // what is due at this very instant has happened
			return
		}
		if !time.Now().Before(end) {
			c.t.Fatalf("not within %v: %s", d, what)
		}
	}
}

func TestAPartitionedNodeEndsItsTasksBeforeOthersBeginThem(t *testing.T) {
	for phase := range time.Duration(20) {
		simulate(t, 3, func(c *cluster) {
			c.submit("s type=service count=2 ports=p=80")
			time.Sleep(phase * 130 * time.Millisecond)
			c.within(0, "two endpoints", c.endpoints(2))
			first := c.process("s/0")
			for _, n := range c.nodes {
				n.wire.cut.Store(n.id.String() == first.task.Env["DC_NODE"])
			}
			c.within(2*time.Second, "its endpoint is gone", c.endpoints(1))
			c.within(dc.SessionTTL+time.Second, "it runs elsewhere", c.endpoints(2))
			if err := c.jobs.RunsUnder(c.t.Context(), first.task.Attempt.Job, 0, first.task.Fence); !errors.Is(err, dc.Stale) {
				c.t.Error("its token still holds:", err)
			}
		})
	}
}

func TestANewLeaderAndANewAgentLeaveTasksAlone(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		c.submit("s type=service count=4")
		for phase := range time.Duration(10) {
			c.rep.Resign()
			time.Sleep(4 * time.Second)
			c.rep.Lead()
			time.Sleep(5*time.Second + phase*210*time.Millisecond)
			c.nodes[0].crash(5 * time.Second)
			time.Sleep(5*time.Second + phase*210*time.Millisecond)
		}
		if started, _, _ := c.counts(); started != 4 || c.job("s").Ready != 4 {
			c.t.Errorf("%d starts: %v", started, c.job("s"))
		}
	})
}

func TestARestartHasALongLeaseWhichEndsWithIt(t *testing.T) {
	for _, down := range []time.Duration{time.Second, 25 * time.Second} {
		simulate(t, 2, func(c *cluster) {
			c.submit("s type=service count=2")
			c.nodes[0].agent.Close(c.t.Context(), true)
			c.rep.Resign()
			c.rep.Lead()
			time.Sleep(down)
			c.nodes[0].boot()
			time.Sleep(time.Second)
			starts := func(n int) func() bool { return func() bool { started, _, _ := c.counts(); return started == n } }
			c.within(0, "untouched", starts(2))
			c.nodes[0].wire.cut.Store(true)
			c.within(dc.SessionTTL+3*time.Second, "elsewhere", starts(3))
		})
	}
}

func TestAServiceStaysListedWhileItsNodeRestarts(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		listedFor := func(d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
				c.within(0, "two endpoints", c.endpoints(2))
			}
		}
		c.submit("s type=service count=2 ports=p=80")
		c.nodes[0].agent.Close(c.t.Context(), true)
		listedFor(5 * time.Second)
		c.rep.Resign()
		c.rep.Lead()
		listedFor(5 * time.Second)
		c.nodes[0].boot()
		listedFor(5 * time.Second)
		c.nodes[0].wire.cut.Store(true)
		c.within(2*time.Second, "its endpoint is gone", c.endpoints(1))
	})
}

func TestWhatHasSucceededUntoldDoesNotRunAgain(t *testing.T) {
	for _, keep := range []bool{false, true} {
		simulate(t, 1, func(c *cluster) {
			c.submit("a env=LIVES=100ms env=SAYS=" + longOutput)
			c.nodes[0].agent.Close(c.t.Context(), keep)
			c.nodes[0].boot()
			c.within(time.Minute, "it ends", func() bool { return c.job("a").Ended() })
			if started, _, log := c.counts(); started != 1 || log != "0| "+longOutput+"\n" {
				c.t.Errorf("keep %t: %d starts, log %q", keep, started, log)
			}
		})
	}
}

func TestChecks(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service ports=p=80 health.command=x health.interval=1s live.command=x live.interval=10s")
		c.within(0, "ready", c.endpoints(1))
		p := c.process("s/0")
		p.sick.Store(true)
		c.within(3*time.Second, "not ready", c.endpoints(0))
		p.sick.Store(false)
		c.within(time.Second, "ready again", c.endpoints(1))
		p.sick.Store(true)
		c.within(35*time.Second, "restarted", func() bool { return c.process("s/0") != nil && c.process("s/0") != p })
	})
}

func TestMeasuredSlackIsLentUntilItIsUsed(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("s type=service cpu=1 memory=1G")
		c.submit("a preemptible memory=512M")
		c.within(0, "it waits", func() bool { return c.process("a/0") == nil })
		c.within(30*time.Second, "it borrows", func() bool { return c.process("a/0") != nil })
		c.process("s/0").memory.Store(600 * dc.MiB)
		c.within(2*time.Second, "it gives way", func() bool { return c.process("a/0") == nil })
	})
}

func TestEndedJobsArePrunedByAge(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("a env=LIVES=1s")
		time.Sleep(5 * time.Minute)
		c.within(0, "kept", func() bool { return c.job("a").Ended() })
		c.rep.Skew(dc.JobAge)
		c.within(2*time.Minute, "pruned", func() bool { return c.job("a") == nil })
	})
}

func TestAStageRunsWhereTheOneBeforeHasPutItsInput(t *testing.T) {
	simulate(t, 8, func(c *cluster) {
		c.holder.Store(3)
		c.submit("a env=LIVES=5s input=/dc/data/a")
		c.submit("b after=a input=/dc/data/b")
		a := c.process("a/0")
		c.holder.Store(6)
		c.within(time.Minute, "b runs", func() bool { return c.process("b/0") != nil })
		if got := a.task.Env["DC_NODE"] + c.process("b/0").task.Env["DC_NODE"]; got != "n3n6" {
			c.t.Error(got)
		}
	})
}

func TestANewLeaderShowsTheLiveEndpointsOnly(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		c.submit("s type=service count=2 ports=p=80")
		c.nodes[1].wire.cut.Store(true)
		c.rep.Resign()
		c.rep.Lead()
		c.within(0, "one endpoint", c.endpoints(1))
	})
}

func TestALateFarewellDoesNotEndTheNextDaemonsLease(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		farewell := &work.Heartbeat{Epoch: 1, Leaving: true, SaidNs: c.now().Nanoseconds()}
		c.nodes[0].crash(time.Second)
		c.submit("a")
		p := c.process("a/0")
		_, err := c.jobs.Sync(c.t.Context(), func() *work.Heartbeat { return farewell })
		if time.Sleep(time.Minute); err != nil || c.process("a/0") != p {
			c.t.Error("the task has ended:", err)
		}
	})
}

func TestABacklogHasALimit(t *testing.T) {
	simulate(t, 0, func(c *cluster) {
		for i := range dc.MaxUserTasks / dc.MaxJobTasks {
			c.submit(fmt.Sprintf("a%d count=%d", i, dc.MaxJobTasks))
		}
		if _, err := c.jobs.Submit(dc.WithPrincipal(c.t.Context(), dc.Principal{UID: 1000}), "", []byte("command: [x]")); !errors.Is(err, dc.NoSpace) {
			c.t.Error(err)
		}
		_ = c.jobs.Control(c.t.Context(), &work.Control{Job: c.job("a0").Id, Verb: work.Control_STOP})
		c.submit("more")
	})
}

func TestWhoMay(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.submit("a")
		other, task := dc.WithPrincipal(c.t.Context(), dc.Principal{UID: 7}), dc.WithPrincipal(c.t.Context(), dc.Principal{Job: "a"})
		second := func(_ any, err error) error { return err }
		for i, err := range []error{
			c.jobs.Control(other, &work.Control{Job: c.job("a").Id, Verb: work.Control_KILL}), second(c.jobs.Submit(other, "a", []byte("command: [x]"))),
			second(c.jobs.Submit(task, "", []byte("command: [x]\nhost: true"))), second(c.jobs.Configure(other, &work.Settings{})), c.jobs.Report(task, nil),
		} {
			if !errors.Is(err, dc.Denied) && !errors.Is(err, dc.NotOwner) {
				c.t.Error(i, err)
			}
		}
	})
}

// The processes check that none runs beside another of its task.
func TestNeverTwiceNeverLost(t *testing.T) {
	for seed := range uint64(20) {
		simulate(t, 4, func(c *cluster) {
			r := rand.New(rand.NewPCG(seed, 0))
			c.submit("s type=service count=5 cpu=0.3 priority=60")
			c.submit("a count=200 cpu=0.2 env=LIVES=7s env=SAYS=" + longOutput)
			for range 60 {
				n, d := c.nodes[r.IntN(len(c.nodes))], time.Duration(r.IntN(1<<r.IntN(15)))*time.Millisecond
				switch r.IntN(6) {
				case 0, 1:
					n.wire.cut.Store(!n.wire.cut.Load())
				case 2:
					n.crash(d)
				case 3:
					n.draining.Store(r.IntN(3) == 0)
				case 4:
					c.rep.Resign()
					time.Sleep(d)
					c.rep.Lead()
				case 5:
					n.agent.Close(c.t.Context(), r.IntN(2) == 0)
					time.Sleep(3 * d)
					n.boot()
				}
				time.Sleep(d)
			}
			for _, n := range c.nodes {
				n.wire.cut.Store(false)
				n.draining.Store(false)
			}
			c.within(10*time.Minute, fmt.Sprint("all is done, seed ", seed), func() bool { return c.job("a").GetSucceeded() == 200 && c.job("s").GetReady() == 5 })
			if _, succeeded, _ := c.counts(); succeeded < 200 {
				c.t.Errorf("seed %d: only %d have run to their end", seed, succeeded)
			}
		})
	}
}

package job_test

import (
	"errors"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// runSSHSession starts the job "session" of the user 1000, as a gateway does.
func (c *cluster) runSSHSession() {
	c.t.Helper()
	gateway := login(1000)
	gateway.Via.User, gateway.Via.SSH = "ada", true
	if task := c.run(gateway, "session type=service"); !task.InSSHSession() {
		c.t.Fatalf("the task is no session: %+v", task.Via)
	}
}

// A further attempt would give another node the rights of the login.
func TestTheTaskOfAnSSHSessionRunsOnlyOnce(t *testing.T) {
	for name, task := range map[string]*uint32{"job": nil, "task": new(uint32(0))} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 2, func(c *cluster) {
				c.runSSHSession()
				restart := &work.Control{Job: c.job("session").Id, Task: task, Verb: work.Control_RESTART}
				want(c.t, "restart", c.jobs.Control(c.as(login(1000)), restart), "")
				time.Sleep(time.Minute)
				if started, _, _ := c.counts(); started != 1 || !c.job("session").Ended() {
					c.t.Errorf("%d tasks have started and the job is %v; want 1, and its end",
						started, c.job("session").Phase)
				}
			})
		})
	}
}

func TestAnSSHSessionIsNeitherScaledNorStartedAgain(t *testing.T) {
	simulate(t, 2, func(c *cluster) {
		c.runSSHSession()
		if err := c.control(login(1000), "session", work.Control_SCALE, 2); !errors.Is(err, dc.Invalid) {
			c.t.Errorf("scale: got %v, want %v", err, dc.Invalid)
		}
		want(c.t, "stop", c.control(login(1000), "session", work.Control_STOP, 0), "")
		c.within(time.Minute, "the session ends", func() bool { return c.job("session").Ended() })
		if err := c.control(login(1000), "session", work.Control_START, 0); !errors.Is(err, dc.Invalid) {
			c.t.Errorf("start: got %v, want %v", err, dc.Invalid)
		}
	})
}

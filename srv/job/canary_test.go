package job_test

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
)

func TestAnOldTaskThatStartsAgainHasTheLastPeersOfItsKind(t *testing.T) {
	const common = "db type=service count=2 network=private update.canary=1 update.healthy=1h "
	for name, next := range map[string]struct {
		who        dc.Principal
		directives string
		times      int
		want       []string
	}{
		"without expose":  {admin, "", 1, []string{"web"}},
		"other rights":    {onWorker(admin), "expose=all accept=stranger", 1, []string{"web"}},
		"no longer known": {admin, "", dc.MaxJobVersions, nil},
	} {
		simulate(t, 1, func(c *cluster) {
			c.run(admin, common+"expose=all accept=former")
			time.Sleep(time.Second)
			want(c.t, "new peers", c.try(admin, common+"expose=all accept=web"), "")
			for range next.times {
				want(c.t, "update", c.try(next.who, common+next.directives), "")
			}
			old := c.process("db/1")
			old.Abort()
			c.within(time.Minute, "it starts again", func() bool { return cmp.Or(c.process("db/1"), old) != old })
			task := c.process("db/1").task
			got := cmp.Or(task.Peers, task.Spec.Peers()).Accept
			if !task.Spec.ExposeAll || !slices.Equal(got, next.want) {
				c.t.Errorf("%s: it accepts %q, want %q", name, got, next.want)
			}
		})
	}
}

func TestAnOldTaskThatPreemptsStartsWhileALowerPriorityIsOnTrial(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const common = "web type=service count=2 update.canary=1 update.healthy=1h restart.delay=5s "
		c.run(admin, common+"priority=80")
		c.run(admin, "filler type=service count=200 priority=50")
		want(c.t, "update", c.try(admin, common+"priority=20"), "")
		time.Sleep(10 * time.Second)
		old := c.process("web/1")
		old.Order(shim.Order{Fail: "a check"})
		c.within(time.Minute, "it starts again", func() bool { return cmp.Or(c.process("web/1"), old) != old })
	})
}

package job_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
)

const opsUID, appUID = 8, 3000

// findOwner knows ops as an administrator, and every other name as one ordinary user.
func findOwner(_ context.Context, name string) (account.User, error) {
	if name == "ops" {
		return account.User{UID: opsUID, GID: opsUID, Groups: []string{policy.AdminGroup}}, nil
	}
	return account.User{UID: appUID, GID: appUID}, nil
}

var ops = dc.Principal{Via: &dc.Delegation{Subject: opsUID, Login: 2, Admin: true}}

func (c *cluster) chown(p dc.Principal, name, user string) error {
	return c.jobs.Chown(c.as(p), c.job(name).Id, user)
}

func (c *cluster) dependents(uid uint32) string {
	names, _, err := c.jobs.Dependents(c.t.Context(), uid)
	if err != nil {
		c.t.Fatal(err)
	}
	return strings.Join(names, " ")
}

func (c *cluster) removeUser(uid uint32) {
	removed := map[uint32][]policy.Withdrawal{uid: {{Serial: 5, Right: policy.RightUID}}}
	c.auth.set(func() { c.auth.rules = c.auth.rules.WithWithdrawals(removed) })
}

func (c *cluster) runAs(uid, subject uint32, tasks ...string) {
	c.t.Helper()
	c.within(5*time.Minute, "the tasks have the new rights", func() bool {
		return !slices.ContainsFunc(tasks, func(name string) bool {
			p := c.process(name)
			return p == nil || p.task.Owner.Uid != uid || p.task.Via.Subject != subject
		})
	})
}

func TestJobsOfRootPassFromADisabledAdministratorToAnother(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "")
		c.run(admin, "s type=service count=2")
		c.mustTry(admin, `nightly type=cron schedule="@every 1h" host`)
		leaver, id := admin.Via.Subject, c.job("s").Id
		c.auth.set(func() { c.auth.rules = policy.New(true, nil, map[uint32]policy.Limit{leaver: {Disabled: true}}) })
		if got := c.dependents(leaver); got != "nightly s" {
			c.t.Errorf("the dependents are %q", got)
		}
		for _, name := range []string{"s", "s", "nightly"} {
			want(c.t, name, c.chown(ops, name, "ops"), "")
		}
		c.runAs(0, opsUID, "s/0", "s/1")
		c.within(5*time.Minute, "nothing depends on the first", func() bool { return c.dependents(leaver) == "" })
		c.removeUser(leaver)
		c.survives("s")
		c.survives("nightly")
		if j := c.job("s"); j.Id != id || j.Version != 2 {
			c.t.Errorf("got %v, want one update of the same run", j)
		}
	})
}

func TestAJobSurvivesTheRemovalOfItsFirstUserDuringATakeover(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const spec = "s type=service count=3 update.healthy=30m update.deadline=1h"
		c.policy(true, "")
		c.run(admin, spec)
		c.runAs(0, admin.Via.Subject, "s/0", "s/1", "s/2")
		c.run(ops, spec)
		c.removeUser(admin.Via.Subject)
		c.survives("s")
		c.runAs(0, opsUID, "s/0", "s/1", "s/2")
		want(c.t, "rollback", c.control(ops, "s", work.Control_ROLLBACK, 1), "has been removed")
	})
}

func TestAJobGetsTheIDsOfItsNewOwner(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "")
		user := login(1000)
		c.run(user, "s type=service")
		want(c.t, "scale", c.control(user, "s", work.Control_SCALE, 2), "")
		c.mustTry(user, "next after=s:ended")
		c.mustTry(user, `tick type=cron schedule="@every 2m"`)
		c.run(user, "done env=LIVES=1s")
		c.within(time.Minute, "done ends", func() bool { return c.job("done").Ended() })
		for _, name := range []string{"s", "next", "tick", "done"} {
			want(c.t, name, c.chown(admin, name, "app"), "")
		}
		if got := c.dependents(1000); got != "" {
			c.t.Errorf("the dependents are %q", got)
		}
		c.removeUser(1000)
		c.runAs(appUID, appUID, "s/0", "s/1", "tick/0")
		if c.job("next").Phase != work.Job_WAITING || !c.job("done").Ended() {
			c.t.Errorf("chown has started a job: %v, %v", c.job("next"), c.job("done"))
		}
		want(c.t, "the old owner", c.control(user, "s", work.Control_STOP, 0), "belongs to user 3000")
		c.mustControl(login(appUID), "s", work.Control_STOP)
		c.runAs(appUID, appUID, "next/0")
		c.mustControl(login(appUID), "done", work.Control_START)
	})
}

func TestChownRefusesWhatWouldGainRightsOrLoseWork(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "deny user:3000 exec /dc/jobs/locked")
		task := c.run(admin, "batch")
		c.run(login(1000), "s type=service")
		narrowed := dc.Principal{Via: &dc.Delegation{
			Subject: 7, Login: 1, Admin: true, Narrowed: true, Only: []dc.Grant{{Path: "jobs", Write: true}},
		}}
		for _, p := range []dc.Principal{login(1000), task, onWorker(admin), narrowed} {
			want(c.t, "no administrator", c.chown(p, "s", "ops"), "only root")
		}
		for spec, says := range map[string]string{
			"a host": "without a sandbox", "b priority=90": "max-priority", "c user=70": "not your uid",
			"locked": "line 1",
		} {
			c.mustTry(admin, spec+" type=service")
			want(c.t, spec, c.chown(admin, strings.Fields(spec)[0], "app"), says)
		}
		if err := c.chown(admin, "batch", "app"); !errors.Is(err, dc.Busy) {
			c.t.Errorf("a batch job that has begun: got %v", err)
		}
		const local = "{type: service, command: [date], volumes: {/db: {local: db}}}"
		_, err := c.jobs.Submit(c.as(login(1000)), "db", []byte(local))
		want(c.t, "submit", err, "")
		if err := c.chown(admin, "db", "app"); !errors.Is(err, dc.Unsupported) {
			c.t.Errorf("a job with a local volume: got %v", err)
		}
	})
}

package job_test

import (
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/job"
)

func TestAUserIsNoMoreThanItsSubmitterMayBe(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "")
		ada := login(54321)
		ada.GID, ada.Groups, ada.Via.User = 10, []uint32{11}, "ada"
		roots := c.run(admin, "roots")
		for _, row := range []struct {
			who        dc.Principal
			user, says string
		}{
			{ada, "54321", ""},
			{ada, "ada", ""},
			{ada, "54321:11", ""},
			{ada, "54321:0", "your groups"},
			{ada, "54321:wheel", "your groups"},
			{ada, "0", "not your uid"},
			{ada, "root", "not your uid"},
			{ada, "root:0 image=/dc/data/i", ""}, // a user of the image
			{login(7), "70", "not your uid"},     // an administrator who is not root
			{onWorker(admin), "70", "not your uid"},
			{roots, "70", "not your uid"},
			{roots, "root", ""},
			{admin, "70:71", ""},
		} {
			_, err := c.jobs.Plan(c.as(row.who), []byte("#!/bin/sh\n#dc user="+row.user))
			want(c.t, row.user, err, row.says)
		}

		c.run(admin, "db type=service user=70")
		want(c.t, "an update by a task", c.try(roots, "db type=service user=70"), "not your uid")
		want(c.t, "scaling by a task", c.control(roots, "db", work.Control_SCALE, 2), "not your uid")
		s := &job.Attempts{Kept: kept{c.nodes[0]}, Auth: &c.auth}
		_, err := s.AdmitDebugger(headerOf(roots), c.process("db/0").task.Attempt)
		want(c.t, "a debugger of a task", err, "runs as the user 70")
		e := &work.Exec{Attempt: c.process("db/0").task.Attempt}
		want(c.t, "exec", s.Exec(&dcpb.AttemptsExecRequest{Header: headerOf(admin), Exec: e}, execStream{}), "")
	})
}

func TestJobsOfAnotherUserEndWithTheRightsOfTheirSubmitter(t *testing.T) {
	for right, ended := range map[policy.Right][]string{policy.RightHost: {"db"}, policy.RightRoot: {"db", "child"}} {
		simulate(t, 1, func(c *cluster) {
			c.policy(true, "")
			task := c.run(admin, "db user=70")
			task.UID = 70
			c.run(task, "child")
			lost := map[uint32][]policy.Withdrawal{admin.Via.Subject: {{Serial: 5, Right: right}}}
			c.auth.set(func() { c.auth.rules = c.auth.rules.WithWithdrawals(lost) })
			c.run(login(2000), "later")
			for _, name := range ended {
				c.within(time.Minute, name+" ends", func() bool { return c.job(name).Ended() })
			}
		})
	}
}

func TestOnlyRootGetsTheLocalVolumeOfAnotherUser(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		c.policy(true, "")
		roots := c.run(admin, "roots")
		use := func(who dc.Principal, directives string) error {
			c.run(who, "db volumes=/v=local:v "+directives)
			task := c.process("db/0").task
			_, err := c.jobs.OpenLocalVolumes(c.as(dc.System(1)), task.Attempt, task.Fence, false)
			want(c.t, "stop", c.control(admin, "db", work.Control_STOP, 0), "")
			c.within(time.Minute, "db ends", func() bool { return c.job("db").Ended() })
			return err
		}
		remove := func(who dc.Principal) error { return c.jobs.RemoveVolume(c.as(who), "db/0/v") }
		want(c.t, "the first use", use(admin, "user=70"), "")
		want(c.t, "root without user", use(admin, ""), "")
		want(c.t, "a task's job", use(roots, ""), "only root")
		want(c.t, "removal by a task", remove(roots), "only root")
		want(c.t, "removal on a worker", remove(onWorker(admin)), "only root")
		want(c.t, "removal by root", remove(admin), "")
		want(c.t, "a new volume of root", use(admin, ""), "")
		want(c.t, "a task's job with that", use(roots, ""), "")
	})
}

func TestAProgramsUserNeedsTheSameRightAsATasks(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const asOther = `side sidecars='{name: a, command: a, user: "70"}'`
		c.policy(true, "")
		roots := c.run(admin, "roots")
		want(c.t, "a user", c.try(login(54321), asOther), "sidecar a: user: 70 is not your uid")
		want(c.t, "a task of root", c.try(roots, asOther), "not your uid")
		want(c.t, "a user's own uid", c.try(login(70), "own"+asOther), "")
		c.run(admin, asOther)
		s := &job.Attempts{Kept: kept{c.nodes[0]}, Auth: &c.auth}
		_, err := s.AdmitDebugger(headerOf(roots), c.process("side/0").task.Attempt)
		want(c.t, "a debugger of a task", err, "runs as the user of one of its programs")

		lost := map[uint32][]policy.Withdrawal{admin.Via.Subject: {{Serial: 5, Right: policy.RightHost}}}
		c.auth.set(func() { c.auth.rules = c.auth.rules.WithWithdrawals(lost) })
		c.run(login(2000), "later")
		c.within(time.Minute, "it ends", func() bool { return c.job("side").Ended() })
	})
}

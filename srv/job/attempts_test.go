package job_test

import (
	"context"
	"testing"

	"google.golang.org/grpc"

	"missingos/scheduler/driver"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/job"
	"missingos/srv/rpc"
)

// kept is the tasks of a node, which admit everybody.
type kept struct{ *node }

func (kept) Admits(*work.Attempt, dc.Principal) error                             { return nil }
func (kept) Look(*work.Look) (*work.Sight, error)                                 { return &work.Sight{}, nil }
func (kept) Exec(context.Context, *work.Exec, func(*work.ExecOutput) error) error { return nil }
func (k kept) TaskOf(a *work.Attempt) *driver.Task                                { return k.Find(a).Task() }

type execStream struct {
	grpc.ServerStreamingServer[work.ExecOutput]
}

func (execStream) Context() context.Context    { return context.Background() }
func (execStream) Send(*work.ExecOutput) error { return nil }

func headerOf(p dc.Principal) *dcpb.Header {
	p.Node = 1
	return &dcpb.Header{Principal: rpc.PrincipalHeader(p)}
}

func TestExecGivesNoMoreThanItsCallerHas(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		ada := login(1000)
		c.run(ada, "uncontained")
		const rules = "deny job:ruled read /dc/kv\ndeny user:1000 exec /dc/jobs/closed/tasks\n" +
			"deny user:1000 read /dc/jobs/closed/tasks/0/files/x\n"
		c.policy(true, rules)
		plain, ruled, secret := c.run(ada, "plain"), c.run(ada, "ruled"), c.run(ada, "secret secrets=db")
		c.run(ruled, "child")
		c.run(ada, "closed")
		c.run(ada, "narrow mounts=/dc/jobs=ro")
		c.run(ada, "narrow-secret mounts=/dc/jobs=ro secrets=db")
		c.run(admin, "host host")
		roots := c.run(admin, "roots")
		c.run(admin, "roots-secret secrets=db")
		only := login(1000, dc.Grant{Path: "jobs", Write: true})
		s := &job.Attempts{Kept: kept{c.nodes[0]}, Auth: &c.auth}
		for _, row := range []struct {
			who       dc.Principal
			job, says string
		}{
			{ada, "secret", ""},
			{ada, "uncontained", ""},
			{ada, "closed", "line 2"},
			{onWorker(ada), "plain", ""},
			{onWorker(ada), "uncontained", "not contained"},
			{onWorker(login(1001)), "plain", "belongs to user 1000"},
			{onWorker(roots), "plain", "belongs to user 1000"},
			{roots, "plain", "another user"},
			{roots, "host", "not contained"},
			{admin, "host", ""},
			{admin, "secret", ""},
			{onWorker(admin), "secret", "belongs to user 1000"},
			{login(0), "roots-secret", "secrets of user 7"},
			{onWorker(admin), "host", "not contained"},
			{plain, "narrow", ""},
			{plain, "uncontained", "not contained"},
			{plain, "secret", "has secrets"},
			{secret, "secret", ""},
			{ruled, "plain", "job:ruled"},
			{ruled, "child", ""},
			{only, "narrow", ""},
			{only, "plain", "more than its caller"},
			{only, "narrow-secret", "auth/secrets/db"},
		} {
			e := &work.Exec{Attempt: c.process(row.job + "/0").task.Attempt}
			err := s.Exec(&dcpb.AttemptsExecRequest{Header: headerOf(row.who), Exec: e}, execStream{})
			want(c.t, row.who.Job+" into "+row.job, err, row.says)
			_, err = s.AdmitDebugger(headerOf(row.who), e.Attempt)
			want(c.t, row.who.Job+" debugs "+row.job, err, row.says)
		}

		look := func(who dc.Principal, at work.Look_At, path string) error {
			l := &work.Look{Attempt: c.process("closed/0").task.Attempt, At: at, Path: path}
			_, err := s.Look(c.t.Context(), &dcpb.AttemptsLookRequest{Header: headerOf(who), Look: l})
			return err
		}
		want(c.t, "a file", look(ada, work.Look_FILE, "/y"), "")
		want(c.t, "a denied file", look(ada, work.Look_FILE, "/../y/../x"), "line 3")
		want(c.t, "a job of root on a worker", look(onWorker(roots), work.Look_ENV, ""), "belongs to user 1000")
		want(c.t, "usage", look(onWorker(login(1001)), work.Look_USAGE, ""), "")
	})
}

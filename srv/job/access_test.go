package job

import (
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
)

type fixedPolicy struct {
	noPolicy
	rules *policy.Rules
}

func (f fixedPolicy) Rules() *policy.Rules { return f.rules }

func TestAWorkerGetsReportedOutputOnlyForItsOwner(t *testing.T) {
	for _, c := range []struct {
		uid          uint32
		worker, want bool
		rule         string
	}{
		{uid: 1000, worker: true, want: true},
		{uid: 1001, worker: true},
		{uid: 0, worker: true},
		{uid: 1000, worker: true, rule: "deny user:1000 read /dc/jobs/j/tasks/0/stderr"},
		{uid: 0, want: true},
	} {
		cfg := &Config{Auth: fixedPolicy{rules: policy.MustNew(false, c.rule)}}
		p := dc.Principal{UID: c.uid, Via: &dc.Delegation{Subject: c.uid, Worker: c.worker}}
		sealed := &work.Sealed{Stderr: &work.Span{End: 1, Data: []byte("x")}}
		cfg.hideOutput(p, &work.Job{Name: "j", Owner: &work.Owner{Uid: 1000}}, []*work.Task{{}, {Sealed: sealed}})
		if got := sealed.Stderr.Data != nil; got != c.want || sealed.Stderr.End != 1 {
			t.Errorf("%+v: got %v", c, sealed)
		}
	}
}

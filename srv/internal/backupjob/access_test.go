package backupjob

import (
	"testing"

	"missingos/scheduler/jobspec"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
)

func TestWhichTasksMayMakeBackups(t *testing.T) {
	const admin, disabled, user, take = 1001, 1002, 1003, cutpb.Backup_Take_FullMethodName
	rules := policy.New(true, []policy.Rule{
		policy.AdminRule([]uint32{admin, disabled}),
		{Line: 1, Deny: true, Job: "denied", Verbs: []dc.Verb{dc.VerbAdmin}},
		{Line: 2, UIDs: []uint32{user}, Verbs: []dc.Verb{dc.VerbAdmin}, Path: "jobs"},
	}, map[uint32]policy.Limit{disabled: {Disabled: true}})
	host := &jobspec.Spec{Host: true, Kind: work.Job_CRON}
	for _, tt := range []struct {
		job            string
		uid, submitter uint32
		spec           *jobspec.Spec
		method         string
		want           bool
	}{
		{"as-root", 0, admin, host, take, true},
		{"as-administrator", admin, admin, host, take, true},
		{"of-the-cluster", 0, 0, host, take, true},
		{"as-another-user", user, admin, host, take, false},
		{"of-a-disabled-user", 0, disabled, host, take, false},
		{"of-an-administrator-of-jobs", user, user, host, take, false},
		{"denied", 0, admin, host, take, false},
		{"without-host", 0, admin, &jobspec.Spec{}, take, false},
		{"service", 0, admin, &jobspec.Spec{Host: true, Kind: work.Job_SYSTEM}, take, false},
		{Name, 0, 0, host, cutpb.Schedules_Begin_FullMethodName, true},
		{Name, 0, 0, host, cutpb.Schedules_Set_FullMethodName, false},
		{"not-the-schedule", 0, 0, host, cutpb.Schedules_Begin_FullMethodName, false},
		{"another-call", 0, 0, host, dcpb.Admin_Token_FullMethodName, false},
	} {
		task := dc.Principal{
			UID: tt.uid, Job: tt.job, Via: &dc.Delegation{Subject: tt.submitter, JobID: 1, Believed: true},
		}
		if got := MayCall(rules, task, tt.spec, tt.method); got != tt.want {
			t.Errorf("job %s calls %s: %v, want %v", tt.job, tt.method, got, tt.want)
		}
	}
}

package backupjob

import (
	"strings"

	"missingos/scheduler/jobspec"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
)

// MayCall tells whether a task may call a method of the admin socket without a login. A task with `host: true` may make
// backups while its submitter is an administrator. Services may not, since the S3 endpoint and the ingress would gain
// that right.
func MayCall(rules *policy.Rules, task dc.Principal, spec *jobspec.Spec, method string) bool {
	if !spec.Host || spec.Kind.Endless() || task.Via == nil || !rules.DecideJob(task, dc.VerbAdmin, "").Allow {
		return false
	}
	// The daemon has submitted such a job, or root in mode open. No user stands behind it who could lose a right.
	submitter := policy.Subject(task)
	ofCluster := submitter == 0 && task.UID == 0
	switch {
	case method == cutpb.Schedules_Begin_FullMethodName:
		return ofCluster && task.Job == Name
	case strings.HasPrefix(method, "/"+cutpb.Backup_ServiceDesc.ServiceName+"/"),
		method == dcpb.Disks_List_FullMethodName:
		asSubmitted := task.UID == 0 || task.UID == submitter // `user` in a spec gives up the submitter's rights
		return ofCluster || asSubmitted && rules.DecideUser(submitter, dc.VerbAdmin, "").Allow
	}
	return false
}

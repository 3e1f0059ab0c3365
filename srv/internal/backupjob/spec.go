package backupjob

import (
	"encoding/base64"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler/jobspec"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// Name is the name of the schedule's job.
const Name = "backup-schedule"

const (
	scheduleVariable = "BACKUP_SCHEDULE"

	// The parent of a task is dc-shim, so each node finds the dcctl that is installed beside its daemon. The memory of
	// a backup grows with the cluster, and so has no limit. The scheduler gives a retry to another node if it can.
	specForm = `#!/bin/sh
#dc name=%s type=cron schedule="%s" host=true constraints=%s
#dc cpu=0.25 memory=256M memory-limit=none priority=100 retries=2
#dc env=%s=%s
parent=$(readlink /proc/$PPID/exe) && PATH=${parent%%/*}:$PATH
exec dcctl backup schedule --run
`
)

// A schedule is what a job's spec says.
type schedule struct {
	*cutpb.Schedule
	spec *jobspec.Spec
}

func formatSpec(s *cutpb.Schedule) ([]byte, error) {
	times := fmt.Sprintf("@every %ds", s.EverySeconds)
	if s.At != "" {
		at, err := time.Parse("15:04", s.At)
		if err != nil {
			return nil, dc.Errorf(dc.Invalid, "", "", "%q is not a time of day such as 03:00", s.At)
		}
		times = fmt.Sprintf("%d %d * * *", at.Minute(), at.Hour())
	}
	constraints := "role!=worker"
	if len(s.Nodes) > 0 {
		constraints += ",node==" + strings.Join(s.Nodes, "|")
	}
	encoded, err := proto.Marshal(s)
	value := base64.RawURLEncoding.EncodeToString(encoded)
	return fmt.Appendf(nil, specForm, Name, times, constraints, scheduleVariable, value), err
}

// scheduleOf returns nil if the job merely has the name. Only an administrator can have submitted one with `host`.
func scheduleOf(j *work.Job, v *work.Version) *schedule {
	spec, err := jobspec.ParseKept(v.GetSpec(), v.GetSbatch())
	if err != nil || j.Owner.GetUid() != 0 || j.Kind != work.Job_CRON || !spec.Host {
		return nil
	}
	s := &schedule{new(cutpb.Schedule), spec}
	encoded, err := base64.RawURLEncoding.DecodeString(spec.Env[scheduleVariable])
	if err != nil || proto.Unmarshal(encoded, s.Schedule) != nil || s.Destination == "" {
		return nil
	}
	return s
}

// nextMs is when the job is due to start its next run.
func (s *schedule) nextMs(j *work.Job) int64 {
	return s.spec.Next(time.UnixMilli(j.FiredMs)).UnixMilli()
}

package job

import (
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc/work"
)

// notePrograms records the programs of a running attempt, and tells of the sidecars that have ended since the last
// report. Only the outcomes of format 0.16 have programs.
func (j *openJob) notePrograms(t *work.Task, o *work.Outcome) {
	if len(o.Programs) == 0 {
		return
	}
	for i, now := range o.Programs {
		var before *work.Program
		if i < len(t.Programs) {
			before = t.Programs[i]
		}
		if hasEnded(before, now) {
			detail := now.Name + " has ended"
			if now.Reason != "" {
				detail += ": " + now.Reason
			}
			j.tellOf(t, "sidecar", detail)
		}
	}
	t.Programs, t.Pid = o.Programs, o.Pid // the command starts after the task's first report
}

// hasEnded also notices a sidecar that has ended and started again between two reports.
func hasEnded(before, now *work.Program) bool {
	waited, waits := before.GetState() == work.Program_RESTARTING, now.State == work.Program_RESTARTING
	if waited != waits {
		return waits
	}
	return now.Restarts > before.GetRestarts()
}

// endedPrograms returns the programs of an attempt that is over. A lost node says nothing of them, so what it has last
// reported is kept, without anything that runs.
func endedPrograms(t *work.Task, o *work.Outcome) (ended []*work.Program) {
	last := o.Programs
	if len(last) == 0 {
		last = t.Programs
	}
	for _, p := range last {
		p = proto.CloneOf(p)
		if p.Pid, p.Ready = 0, false; p.State == work.Program_RUNNING || p.State == work.Program_RESTARTING {
			p.State = work.Program_STOPPED
		}
		ended = append(ended, p)
	}
	return ended
}

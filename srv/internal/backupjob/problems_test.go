package backupjob

import (
	"strings"
	"testing"
	"time"

	"missingos/srv/cut/cutpb"
	"missingos/srv/dc/work"
)

func TestAlertsOfASchedule(t *testing.T) {
	const day = 24 * time.Hour
	running, waiting := &work.Job{Id: 9, Placed: map[uint32]uint32{1: 1}}, &work.Job{Id: 9}
	ended := func(id uint64, phase work.Job_Phase) *work.Job {
		return &work.Job{Id: id, Phase: phase, SubmittedMs: 1}
	}
	good := ended(7, work.Job_SUCCEEDED)
	s := throughSpec(t, &cutpb.Schedule{Destination: "/b", EverySeconds: 86400})
	for _, tt := range []struct {
		name  string
		phase work.Job_Phase
		runs  []*work.Job
		after time.Duration
		want  string
	}{
		{name: "due just now", runs: []*work.Job{good}, after: day + time.Minute},
		{name: "not started", runs: []*work.Job{good}, after: day + maxGrace, want: Missed},
		{name: "job stopped", phase: work.Job_STOPPED, runs: []*work.Job{good}, want: Missed},
		{name: "briefly without a node", runs: []*work.Job{waiting}, after: time.Minute},
		{name: "without a node", runs: []*work.Job{waiting}, after: maxGrace, want: Missed},
		{name: "long", runs: []*work.Job{running}, after: day},
		{name: "hung", runs: []*work.Job{running}, after: day + maxGrace, want: Missed},
		{name: "failed, and the next runs", runs: []*work.Job{good, ended(8, work.Job_FAILED), running}, want: Failed},
		{name: "run stopped", runs: []*work.Job{ended(8, work.Job_STOPPED)}, want: Failed},
		{name: "run replaced", runs: []*work.Job{{Id: 8, Phase: work.Job_STOPPED}, running}},
		{name: "recovered", runs: []*work.Job{ended(6, work.Job_FAILED), good}},
		{name: "failure of an earlier job", runs: []*work.Job{ended(4, work.Job_FAILED)}},
	} {
		var names []string
		for _, p := range s.problems(&work.Job{Id: 5, Phase: tt.phase}, tt.runs) {
			if p.Holds(tt.after.Milliseconds()) {
				names = append(names, p.Name)
			}
		}
		if got := strings.Join(names, " "); got != tt.want {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}

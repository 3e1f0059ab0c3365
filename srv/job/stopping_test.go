package job

import (
	"testing"
	"time"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

func TestOnlyTasksThatClientsMayStillCallWaitForTheirSignal(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*scheduler.Version, *work.Task)
		want   time.Duration
	}{
		"one of several": {func(*scheduler.Version, *work.Task) {}, dc.WithdrawDelay},
		"the last":       {func(v *scheduler.Version, _ *work.Task) { v.Job.Ready = 1 }, dc.LastWithdrawDelay},
		"all": {func(v *scheduler.Version, _ *work.Task) {
			v.Job.Phase = work.Job_STOPPING
		}, dc.LastWithdrawDelay},
		"no port":    {func(v *scheduler.Version, _ *work.Task) { v.Ports = nil }, 0},
		"no clients": {func(v *scheduler.Version, _ *work.Task) { v.Private = true }, 0},
		"not ready":  {func(_ *scheduler.Version, t *work.Task) { t.ReadyMs = 0 }, 0},
		"killed":     {func(_ *scheduler.Version, t *work.Task) { t.Kill = true }, 0},
		"all ports": {func(v *scheduler.Version, _ *work.Task) {
			v.Ports, v.Private, v.Accept = nil, true, []string{"web"}
		}, dc.WithdrawDelay},
	} {
		v := &scheduler.Version{
			Spec: &jobspec.Spec{Ports: []jobspec.Port{{Name: "http"}}}, Job: &scheduler.Job{Job: &work.Job{Ready: 2}},
		}
		task := &work.Task{State: work.Task_RUNNING, Cause: work.Task_UPDATED, ReadyMs: 1}
		if c.change(v, task); withdrawDelay(v, task) != c.want {
			t.Errorf("%s: got %v, want %v", name, withdrawDelay(v, task), c.want)
		}
	}
}

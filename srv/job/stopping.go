package job

import (
	"time"

	"missingos/scheduler"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// withdrawDelay is the time between the end of a task's endpoint and its stop signal. Waiting for the caches of DNS is
// of use only if clients then find another task; otherwise it would only make the service's outage longer.
func withdrawDelay(v *scheduler.Version, t *work.Task) time.Duration {
	j := v.Job
	reachable := len(v.Ports)+len(t.Ports) > 0 && !v.Private || v.HasLivePeers() ||
		len(v.Accept)+len(v.Publish)+len(v.Ingress) > 0
	switch {
	case t.Staying() && j.Phase != work.Job_STOPPING:
		return 0
	case !reachable || t.ReadyMs == 0 || t.Kill || j.Kill || j.Paused && j.Freeze == nil:
		return 0
	case j.Phase == work.Job_RUNNING && j.Ready > 1:
		return dc.WithdrawDelay
	}
	return dc.LastWithdrawDelay
}

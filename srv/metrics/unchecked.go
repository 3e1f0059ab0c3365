package metrics

import (
	"slices"
	"time"

	"missingos/srv/dcpb"
)

// notChecked is the alert about a check that cannot run. Without it, silence would look like health.
func notChecked(subject, problem, node string) *dcpb.MetricsAlert {
	return alert(Warning, "not-checked", subject, problem, "check the disks, the load and the log of "+node)
}

// alertsOf returns the alerts of the last observation, and one more if the next is long overdue.
func (s *Service) alertsOf(last *observation) []*dcpb.MetricsAlert {
	if last.at.IsZero() || time.Since(last.at) < s.cfg.Interval+settleTime {
		return last.alerts
	}
	problem := "its checks have not finished since " + last.at.UTC().Format(time.RFC3339)
	return append(slices.Clip(last.alerts), notChecked(s.env.Name, problem, s.env.Name))
}

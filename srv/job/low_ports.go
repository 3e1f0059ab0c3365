package job

import (
	"fmt"
	"math"
	"slices"
	"strconv"

	"missingos/scheduler/jobspec"
)

// warnOfLowPortsLocked returns a warning for each published port that all nodes which could run a job would refuse. The
// nodes decide (Networks.publish), so one that does not report its rule counts as allowing every port.
func (t *term) warnOfLowPortsLocked(sub *submission) (warnings []string) {
	v := sub.Version
	if len(sub.spec.Publish) == 0 || v.AnyLocal || sub.Owner.Uid == 0 && !v.Delegation.GetContained() {
		return nil
	}
	lowest, requires := math.MaxInt, sub.spec.Requires()
	for _, n := range t.broker.Cell.Nodes() {
		unmet := func(c jobspec.Constraint) bool { return !c.Matches(n.Labels[c.Label]) }
		if !n.Removed && !slices.ContainsFunc(requires, unmet) {
			port, _ := strconv.Atoi(n.Labels[jobspec.LowestPortLabel])
			lowest = min(lowest, port)
		}
	}
	for _, p := range sub.spec.Publish {
		if p.Number != 0 && p.Number < lowest && lowest != math.MaxInt {
			warnings = append(warnings, fmt.Sprintf("%sonly root may have port %d; choose one from %d on, use the "+
				"ingress, or have root lower net.ipv4.ip_unprivileged_port_start on the nodes",
				jobspec.LowPortWarning, p.Number, lowest))
		}
	}
	return slices.Compact(warnings)
}

package scheduler

import (
	"slices"
	"strconv"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// gpuTaken tells whether a task on the node has a GPU that v names. A node reports its choice only when a task has
// started, so a task may still have to wait there.
func (n *Node) gpuTaken(v *Version) bool {
	for _, name := range v.namedGPUs {
		number := n.Labels[jobspec.DeviceLabel(name)]
		reported := func(held uint32) bool { return strconv.Itoa(int(held)) == number }
		named := func(other string) bool { return n.Labels[jobspec.DeviceLabel(other)] == number }
		for _, a := range n.Allocations {
			if slices.ContainsFunc(a.Task().GetGpus(), reported) || slices.ContainsFunc(a.Version.namedGPUs, named) {
				return true
			}
		}
	}
	return false
}

// MostGPUs is what `gpu: all` stands for: the most that a task of the spec can have on any live node.
func (c *Cell) MostGPUs(s *jobspec.Spec) (most int64) {
	requires := s.Requires()
	for _, n := range c.nodes {
		if !n.Live || slices.ContainsFunc(requires, func(x jobspec.Constraint) bool { return !x.Matches(n.Labels[x.Label]) }) {
			continue
		}
		count := work.AmountOf(n.Capacity)[work.GPU]
		for _, name := range s.Devices {
			if jobspec.GPUsInName(name) == jobspec.AllGPUs {
				ofKind, _ := strconv.ParseInt(n.Labels[jobspec.DeviceLabel(name)], 10, 64) // a worker may say anything
				count = min(count, ofKind)
			}
		}
		most = max(most, count)
	}
	return most
}

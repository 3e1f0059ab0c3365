package job

import (
	"cmp"
	"slices"

	"missingos/scheduler"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// heldGPUs lists the GPUs of a node that running tasks hold, as far as p may see their jobs.
func (c *Config) heldGPUs(p dc.Principal, n *scheduler.Node) (held []*work.HeldGPU) {
	for _, a := range n.Allocations {
		j, t := a.Version.Job, a.Task()
		if len(t.Gpus) == 0 || !c.mayRead(p, j.Job) {
			continue
		}
		for _, number := range t.Gpus {
			held = append(held, &work.HeldGPU{
				Number: number, Job: j.Id, JobName: j.Name, Task: t.Index, Uid: j.Owner.GetUid(), SinceMs: t.StartedMs,
			})
		}
	}
	slices.SortFunc(held, func(a, b *work.HeldGPU) int { return cmp.Compare(a.Number, b.Number) })
	return held[:min(len(held), dc.MaxNodeDevices)]
}

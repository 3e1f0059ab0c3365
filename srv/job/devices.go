package job

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"missingos/scheduler"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
)

// devicesPath stands for the devices in the policy. It has no files.
const devicesPath = tree + "/.dc/devices"

// checkDevices refuses a device that no rule gives to p. GPUs need no such rule, since the key gpu has none.
func (c *Config) checkDevices(p dc.Principal, spec *jobspec.Spec) error {
	unnarrowed := *via(p) // mounts are about files
	unnarrowed.Narrowed, unnarrowed.Only = false, nil
	administers := c.administers(p, "") == nil
	p.Via = &unnarrowed
	for _, name := range spec.Devices {
		if jobspec.GPUsInName(name) != 0 {
			continue
		}
		path := devicesPath + "/" + strings.Replace(name, "=", "/", 1)
		if err := c.Auth.Authorize(p, dc.VerbExec, path); err != nil {
			return dc.Errorf(dc.KindOf(err), "", "", "devices: %s: %w", name, err)
		}
		rule := c.Auth.Rules().Decide(p, dc.VerbExec, path, false).Rule
		if !administers && (rule == nil || !policy.Within(rule.Path, devicesPath)) {
			return dc.Errorf(dc.Denied, "", "", "devices: %s is only for administrators; one of them can add "+
				"`allow user:%d exec /dc/%s` to /dc/auth/policy", name, policy.Subject(p), path)
		}
	}
	return nil
}

// countAllGPUs settles `gpu: all` now, because quotas and placement need a number.
func (t *term) countAllGPUs(ctx context.Context, accepted *jobspec.Submission) error {
	if !accepted.Spec.WantsAllGPUs {
		return nil
	}
	var most int64
	if err := t.confirmed(ctx, func() error { most = t.broker.Cell.MostGPUs(accepted.Spec); return nil }); err != nil {
		return err
	}
	if most == 0 {
		return dc.Errorf(dc.Invalid, "job.submit", accepted.Spec.Name,
			"it asks for all GPUs of a node, and no node that is up and suits it has any; see dcctl doctor")
	}
	return accepted.SetGPUs(most)
}

// deviceLabels returns what a worker says of its devices, within the limits that an honest one keeps.
func deviceLabels(offered map[string]string) map[string]string {
	labels := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(offered)) {
		name, ok := strings.CutPrefix(key, jobspec.DeviceLabel(""))
		if ok && len(labels) < dc.MaxNodeDevices && len(offered[key]) <= maxSaidBytes && jobspec.CheckDeviceName(name) == nil {
			labels[key] = offered[key]
		}
	}
	return labels
}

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

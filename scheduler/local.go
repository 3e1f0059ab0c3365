package scheduler

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"missingos/srv/dc/work"
)

// This file keeps tasks on the nodes that have their local volumes (docs/design/volumes.md#local-volumes).

// Local finds a local volume that has not been removed; nil if there is none.
func (c *Cell) Local(key work.LocalKey) *work.LocalVolume { return c.locals[key] }

// Locals yields the local volumes in no order, with those that are removed but still on their nodes' disks.
func (c *Cell) Locals() iter.Seq[*work.LocalVolume] {
	return func(yield func(*work.LocalVolume) bool) {
		for _, n := range c.nodes {
			for v := range maps.Values(n.Locals) {
				if !yield(v) {
					return
				}
			}
		}
	}
}

func (c *Cell) setLocal(v *work.LocalVolume, news *News) {
	n := c.byID[v.Node]
	if n.Locals == nil {
		n.Locals = map[uint64]*work.LocalVolume{}
	}
	if n.Locals[v.Id] = v; v.State == work.LocalVolume_GONE {
		delete(n.Locals, v.Id)
	}
	if v.State < work.LocalVolume_REMOVED {
		c.locals[v.Key()] = v
		return
	}
	if c.locals[v.Key()].GetId() == v.Id {
		delete(c.locals, v.Key())
		news.Fleet = true // its task may now run anywhere
	}
	c.order(n, news)
}

// LocalKeys lists the local volumes of a task, in the order of the spec.
func (v *Version) LocalKeys(task uint32) (keys []work.LocalKey) {
	for _, volume := range v.Volumes {
		if volume.Local != "" {
			keys = append(keys, work.LocalKey{
				UID: v.Job.Owner.GetUid(), Job: v.Job.Name, Index: uint32(v.Index(task)), Name: volume.Local,
			})
		}
	}
	return keys
}

// pins returns a local volume of a task for each node that has one. With more than one, the task cannot run.
func (c *Cell) pins(v *Version, task uint32) (pins []*work.LocalVolume) {
	for _, key := range v.LocalKeys(task) {
		found := c.locals[key]
		if found != nil && !slices.ContainsFunc(pins, func(p *work.LocalVolume) bool { return p.Node == found.Node }) {
			pins = append(pins, found)
		}
	}
	return pins
}

// heldBack finds a local volume of a task that must not be created yet.
func (c *Cell) heldBack(v *Version, task uint32) (_ work.LocalKey, held bool) {
	if c.locals[work.RecoveryHold] != nil {
		for _, key := range v.LocalKeys(task) {
			if c.locals[key] == nil {
				return key, true
			}
		}
	}
	return work.LocalKey{}, false
}

func (c *Cell) pinned(j *Job, t *work.Task) bool {
	return len(c.pins(j.Versions[t.Version], t.Index)) > 0
}

// findPinned is find for a task that has pins.
func (r *round) findPinned(a *ask, task uint32, pins []*work.LocalVolume) *Node {
	n := r.byID[pins[0].Node]
	if len(pins) > 1 || a.belongsElsewhere(task, n) || !a.eligible.has(n.at) {
		return nil
	}
	return r.findOn(a, n)
}

// findOn is find for a task that can run only on n, which is eligible.
func (r *round) findOn(a *ask, n *Node) *Node {
	switch {
	case r.fits(a, n.at):
		return n
	case a.Preemptible:
		return nil
	}
	return r.inflict(a, r.damage(a, n, a.Priority))
}

// belongsElsewhere tells whether a task is that of a per-node job for a node other than n.
func (a *ask) belongsElsewhere(task uint32, n *Node) bool {
	return a.Job.Kind.PerNode() && n.Id != uint64(task)
}

// keepsPinned tells whether a task stays on its draining node for a local volume, and notes that for why.
func (r *round) keepsPinned(d *demand, t *work.Task) bool {
	pins := r.pins(d.job.Versions[t.Version], t.Index)
	if len(pins) > 0 && len(d.notes) < maxWhyLines {
		d.notes = append(d.notes, fmt.Sprintf("task %d stays on its draining node, which has its local volume %s",
			t.Index, pins[0].Label(pins[0].Uid)))
	}
	return len(pins) > 0
}

// explainPinned returns a line for each task of an ask that has pins, and takes those tasks out of it.
func (r *round) explainPinned(a *ask) (lines []string) {
	a.tasks = slices.DeleteFunc(a.tasks, func(task uint32) bool {
		if key, held := r.heldBack(a.Version, task); held {
			if len(lines) < maxWhyLines {
				lines = append(lines, fmt.Sprintf("task %d: %s", task, key.HeldBack()))
			}
			return true
		}
		pins := r.pins(a.Version, task)
		if len(pins) > 0 && len(lines) < maxWhyLines {
			lines = append(lines, fmt.Sprintf("task %d: its local volume %s is on %s, %s", task,
				pins[0].Label(pins[0].Uid), r.byID[pins[0].Node].Name, r.obstacle(a, task, pins)))
		}
		return len(pins) > 0
	})
	return lines
}

func (r *round) obstacle(a *ask, task uint32, pins []*work.LocalVolume) string {
	const orRemove = "; `dcctl volume rm` deletes the volume, and lets the task start with an empty one"
	r.prepare(a)
	switch n := r.byID[pins[0].Node]; {
	case n.Former:
		return "a node of the cluster that this one was restored from, and no backup has local volumes" + orRemove
	case len(pins) > 1:
		return fmt.Sprintf("but %s is on %s", pins[1].Name, r.byID[pins[1].Node].Name) + orRemove
	case a.belongsElsewhere(task, n):
		return "but this job has a task for each node, and this one is for another" + orRemove
	case !n.Live || n.Restarting:
		return "which is down or has been removed" + orRemove
	case n.Draining:
		return "which is draining" + orRemove
	case a.untrusted && !n.isWorker():
		return "a full member, which cannot mount the job's untrusted snapshot" + orRemove
	case r.barred(a.Version, n):
		return "a full member, where users' tasks do not start (workers-only in /dc/jobs/.dc/ctl)" + orRemove
	case !a.eligible.has(n.at):
		return "which does not meet the job's constraints" + orRemove
	case !r.admits(a, n.at):
		return "where its port or GPU is in use, or another task of this job runs (distinct)"
	case !r.fits(a, n.at):
		return "which has too little free capacity"
	}
	return "where it is being placed"
}

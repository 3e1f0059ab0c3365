package scheduler

import (
	"fmt"
	"slices"

	"missingos/srv/dc/work"
)

// This file chooses nodes for tasks with disks, and says why there is none.

// findWithDisks is find for a version that has disks.
func (r *round) findWithDisks(a *ask, index uint32) *Node {
	task := Allocation{a.Version, index}
	disks, locals := r.diskPins(task), r.pins(a.Version, index)
	switch {
	case len(disks) == 0 && len(locals) > 0:
		return r.findPinned(a, index, locals)
	case len(disks) == 0:
		return r.findWithFreeDisks(a, task)
	case disks[0].leaving || len(locals) > 1:
	case len(disks) > 1 || len(locals) > 0 && locals[0].Node != disks[0].node.Id:
		r.unite(task, disks, locals)
	case !a.eligible.has(disks[0].node.at):
		r.replaceAtOnce(task, disks[0])
	default:
		return r.findOn(a, disks[0].node)
	}
	return nil
}

// findWithFreeDisks chooses the node to which the other tasks of the disks will have to follow. A task that needs a
// worker and finds none goes to a full member, and waits there for either a worker or trust.
func (r *round) findWithFreeDisks(a *ask, task Allocation) *Node {
	suits := func(n *Node) bool {
		return n != nil && a.eligible.has(n.at) && r.fits(a, n.at) && (n.isWorker() || !task.needsWorker())
	}
	if g := r.sharedGroup(task); g != nil {
		if n := r.home(g); suits(n) {
			return n
		}
		for _, others := range r.followers(g, task) {
			if n := r.chooseForAll(append([]Allocation{task}, others...), true); suits(n) {
				return n
			}
		}
	}
	if task.needsWorker() {
		if n := r.chooseForAll([]Allocation{task}, true); suits(n) {
			return n
		}
	}
	n := r.findAnywhere(a, task.Index)
	a.exhausted = n == nil
	return n
}

// followers returns ever smaller sets of the tasks that will want the node of task: all, those of services and one of
// each other job, those that were promised room, and one of each job.
func (r *round) followers(g *diskGroup, task Allocation) [][]Allocation {
	var all, lasting, moved, firsts []Allocation
	seen := map[*Job]bool{task.Version.Job: true}
	for _, a := range g.pending {
		if a == task {
			continue
		}
		j := a.Version.Job
		all = append(all, a)
		if j.Kind.Endless() || a.Version.Together || !seen[j] {
			lasting = append(lasting, a)
		}
		if a.isMoving() {
			moved = append(moved, a)
		}
		if !seen[j] {
			firsts, seen[j] = append(firsts, a), true
		}
	}
	return slices.DeleteFunc([][]Allocation{all, lasting, moved, firsts}, func(s []Allocation) bool { return s == nil })
}

// chooseForAll returns the best node for the first of some tasks that has room for them all; nil if there is none.
func (r *round) chooseForAll(tasks []Allocation, mindTrust bool) *Node {
	a := r.askForAll(tasks, mindTrust)
	interrupted := r.packer
	defer func() { r.packer = interrupted }()
	r.packer = packer{}
	r.packer.begin(r, a, 1)
	return r.choose(a, tasks[0].Index)
}

// askForAll returns a prepared ask for one task that needs what all the tasks do. With mindTrust, only workers are
// eligible for an untrusted disk.
func (r *round) askForAll(tasks []Allocation, mindTrust bool) *ask {
	a := &ask{Version: tasks[0].Version, tasks: []uint32{tasks[0].Index}}
	r.prepare(a)
	sum, spec := *a.Version, *a.Spec
	sum.Spec, sum.static, sum.Need = &spec, nil, work.Amount{}
	seen := map[*Version]bool{a.Version: true}
	for _, task := range tasks {
		v := task.Version
		sum.Need.Add(1, v.Need)
		spec.Preemptible = spec.Preemptible && v.Preemptible
		if mindTrust && task.needsWorker() {
			a.eligible.and(r.matching(onWorker))
			a.eligible.and(r.matching(notOnMember))
		}
		for _, local := range r.pins(v, task.Index) {
			a.eligible.keepOnly(r.byID[local.Node].at)
		}
		if !seen[v] {
			seen[v], sum.static = true, append(sum.static, v.static...)
			r.restrict(a, v)
		}
	}
	sum.static = append(sum.static, a.static...)
	a.Version = &sum
	return a
}

// restrict leaves an ask the nodes that are eligible for another version too.
func (r *round) restrict(a *ask, v *Version) {
	other := &ask{Version: v}
	r.prepare(other)
	a.eligible.and(other.eligible)
	a.bound |= other.bound
	if v.Distinct {
		for at := range other.own {
			a.eligible.set(at, false)
		}
	}
}

// explainDisks returns lines for the tasks of an ask whose disks are in use, and takes those tasks out of it.
func (r *round) explainDisks(a *ask) (lines []string) {
	if !a.HasDisk() {
		return nil
	}
	r.prepare(a)
	tasks := map[string][]uint32{}
	a.tasks = slices.DeleteFunc(a.tasks, func(index uint32) bool {
		why := r.diskObstacle(a, Allocation{a.Version, index})
		if why != "" && tasks[why] == nil {
			lines = append(lines, why)
		}
		tasks[why] = append(tasks[why], index)
		return why != ""
	})
	for i, why := range lines {
		lines[i] = ranges(tasks[why]) + ": " + why
	}
	if a.Together && len(a.tasks) > 0 && r.census(a, a.eligible).tasks >= int64(len(a.tasks)) {
		lines = append(lines, ranges(a.tasks)+": all must start together, and those that share a disk on one node")
		a.tasks = nil
	}
	return lines
}

func (r *round) diskObstacle(a *ask, task Allocation) string {
	const apart = "; their tasks cannot be moved to one of these nodes now, so stop some or make room"
	pins, locals := r.diskPins(task), r.pins(a.Version, task.Index)
	if len(pins) == 0 || len(locals) > 1 {
		return ""
	}
	n, why := pins[0].node, "where it is being placed"
	switch {
	case pins[0].leaving:
		why = "until the tasks that use it there have ended"
	case len(pins) > 1:
		why = fmt.Sprintf("but %s is on %s", pins[1].source, pins[1].node.Name) + apart
	case len(locals) > 0 && locals[0].Node != n.Id:
		why = fmt.Sprintf("but its local volume %s is on %s", locals[0].Name, r.byID[locals[0].Node].Name) + apart
	case !n.Live || n.Restarting:
		why = "which is down or restarting"
	case n.Draining:
		why = "which is draining; all tasks that use it must leave before one starts elsewhere"
	case !a.eligible.has(n.at):
		why = "which does not meet the job's constraints"
	case !r.admits(a, n.at):
		why = "where its port or GPU is in use, or another task of this job runs (distinct)"
	case !r.fits(a, n.at):
		why = "which has too little free capacity"
	case a.Together:
		why = "and not all tasks can start together"
	}
	return fmt.Sprintf("the disk %s is on %s, %s", pins[0].source, n.Name, why)
}

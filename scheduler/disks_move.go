package scheduler

import (
	"fmt"
	"slices"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// This file ends tasks so that they can follow their disks, or their disks can move.

// redirect ends the tasks of a job that have not started, and cannot get their disks where they are.
func (r *round) redirect(d *demand) {
	j := d.job
	if j.disks == nil {
		return
	}
	for _, t := range j.Tasks {
		if !r.stays(t) || t.State != work.Task_PLACED || r.closed() {
			continue
		}
		d.wait.Disks = true
		if why := r.misplaced(d, j.allocation(t)); why != "" {
			r.evict(j, t, work.Task_RESTARTED, why)
		}
	}
}

// misplaced returns why a placed task needs another node; "" if it does not.
func (r *round) misplaced(d *demand, a Allocation) string {
	for _, u := range a.diskUses() {
		if n := r.holderNode(u); n != nil && n != r.nodeOf(a) {
			return "its disk is on " + n.Name
		}
	}
	if r.keepsDisks(a) {
		return ""
	}
	d.wait.Fleet = true
	note(&d.wait.Room, a.Version)
	if len(r.diskPins(a)) > 0 || r.chooseForAll([]Allocation{a}, true) == nil {
		return ""
	}
	return "its disk needs a worker"
}

// replaceAtOnce ends all tasks of a disk if an update is to replace them, and its version cannot run on their node.
func (r *round) replaceAtOnce(task Allocation, pin diskPin) {
	j, placed := task.Version.Job, r.diskOf(pin.diskUse).placed
	current := func(a Allocation) bool {
		return a.Version.Job != j || a.Version.Record.Number == j.wanted(int(a.Index), a.Task())
	}
	if j.Update != work.Job_ROLLING || len(placed) == 0 || slices.ContainsFunc(placed, current) {
		return
	}
	if r.eligible(task.Version).has(pin.node.at) || r.chooseForAll([]Allocation{task}, false) == nil {
		return
	}
	for _, a := range placed {
		if r.remains(a) {
			r.evict(j, a.Task(), work.Task_UPDATED, replaced(j))
		}
	}
}

// unite moves services so that the volumes of a task come to be on one node, which has some of them and room for all.
func (r *round) unite(task Allocation, disks []diskPin, locals []*work.LocalVolume) {
	g := r.groupOf(task)
	if g.trial != nil || g.refused == task.Version {
		return
	}
	g.refused = task.Version
	if slices.ContainsFunc(g.placed, func(a Allocation) bool { return !r.remains(a) }) {
		return
	}
	var nodes []*Node
	for _, pin := range disks {
		nodes = append(nodes, pin.node)
	}
	if len(locals) > 0 { // nothing else would make the others choose that node
		nodes = slices.DeleteFunc(nodes, func(n *Node) bool { return n.Id != locals[0].Node })
	}
	var fewest []Allocation
	for _, n := range nodes {
		movers := slices.DeleteFunc(slices.Clone(g.placed), func(a Allocation) bool { return r.nodeOf(a) == n })
		if (fewest == nil || len(movers) < len(fewest)) && r.canJoin(task, movers, n) {
			fewest = movers
		}
	}
	for _, a := range fewest {
		r.evict(a.Version.Job, a.Task(), work.Task_MOVED, "another task needs its disk beside one on another node")
	}
}

// canJoin tells whether movers can be ended, and then run on a node together with task.
func (r *round) canJoin(task Allocation, movers []Allocation, n *Node) bool {
	for _, a := range movers {
		v := a.Version
		if v.Job.Kind != work.Job_SERVICE || v.Job.Held != "" || v.Together || r.immovable(a) != "" ||
			slices.ContainsFunc(v.Volumes, jobspec.Volume.PerNode) {
			return false
		}
	}
	all := append([]Allocation{task}, movers...)
	sum, spare := r.askForAll(all, true), r.spare(n)
	if slices.ContainsFunc(all, func(a Allocation) bool { return a.Version.Preemptible }) && !spare.Covers(&sum.Need) {
		return false
	}
	return sum.eligible.has(n.at) && r.fits(sum, n.at) && compatible(all)
}

// compatible tells whether static ports and distinct let tasks be on one node.
func compatible(tasks []Allocation) bool {
	ports, count := map[uint32]bool{}, map[*Job]int{}
	for _, a := range tasks {
		count[a.Version.Job]++
		for _, p := range a.Version.static {
			if ports[p] {
				return false
			}
			ports[p] = true
		}
	}
	return !slices.ContainsFunc(tasks, func(a Allocation) bool {
		return a.Version.Distinct && count[a.Version.Job] > 1
	})
}

// immovable says what keeps a placed task on its node; "" if nothing does.
func (r *round) immovable(a Allocation) string {
	switch j := a.Version.Job; {
	case r.pinned(j, a.Task()):
		return "has a local volume there"
	case j.Paused:
		return "is paused"
	case j.Kind == work.Job_EACH:
		return "must finish there"
	case j.Kind == work.Job_SERVICE && j.user.overQuota():
		return "could not start again within its owner's quota"
	}
	return ""
}

func (u *user) overQuota() bool { return u.used.Share(u.quota) > 1 }

// withDrainingSharers adds the outdated and the extra tasks that share a disk on a draining node. Other such tasks are
// left to the update, but that may be waiting for a task that cannot start before these have left.
func (r *round) withDrainingSharers(d *demand, draining []*work.Task) []*work.Task {
	j := d.job
	if j.disks == nil || j.Update == work.Job_DONE {
		return draining
	}
	for _, t := range j.Tasks {
		if !r.stays(t) || !r.byID[t.Node].Draining || slices.Contains(draining, t) || r.pinned(j, t) {
			continue
		}
		d.wait.Disks = true
		if r.sharedGroup(j.allocation(t)) != nil {
			draining = append(draining, t)
		}
	}
	return draining
}

// drainSharers moves a task off its draining node together with all services of its group there, since none of them
// can start elsewhere before all have left. Other tasks leave by themselves. It returns why they stay, or "".
func (r *round) drainSharers(d *demand, task Allocation, g *diskGroup) string {
	n := r.nodeOf(task)
	if g.stuck[n] == "" {
		g.stuck[n] = r.moveSharers(d, task, g)
	}
	return g.stuck[n]
}

func (r *round) moveSharers(d *demand, task Allocation, g *diskGroup) string {
	d.wait.Fleet = true
	movers, whole := []Allocation{task}, len(g.pending) == 0
	for _, a := range g.placed {
		if r.nodeOf(a) != r.nodeOf(task) {
			continue
		}
		whole = whole && r.remains(a) && a.Task().ReadyMs != 0
		if a == task || !r.remains(a) {
			continue
		}
		if why := r.immovable(a); why != "" {
			return "it shares a disk with a task that " + why
		}
		if a.Version.Job.Kind == work.Job_SERVICE {
			movers = append(movers, a)
		}
	}
	if whole && !r.canSpare(movers) { // otherwise the tasks that are not ready may be waiting for this move
		return "it shares a disk, and other tasks of those services are not ready (update.parallel)"
	}
	n := r.keepRoom(g, movers)
	if n == nil {
		note(&d.wait.Room, task.Version)
		return fmt.Sprintf("no other node suits and has room for the %d tasks that must move with its disk",
			len(movers))
	}
	d.wait.Claims = append(d.wait.Claims, Claim{task.Index, n.Id})
	for _, a := range movers {
		r.evict(a.Version.Job, a.Task(), work.Task_MOVED, drained)
		for _, other := range r.drains {
			if other.job == a.Version.Job && a.Task().ReadyMs != 0 {
				other.budget--
			}
		}
	}
	return ""
}

// canSpare tells whether the service of each task has fewer than update.parallel tasks that do not serve.
func (r *round) canSpare(tasks []Allocation) bool {
	seen := map[*Job]bool{}
	for _, a := range tasks {
		j := a.Version.Job
		if seen[j] || a.Version.Together {
			continue
		}
		seen[j] = true
		unwell := 0
		for index := range j.Count {
			if t := j.task(index); j.Due(t) || t.Active() && (!r.stays(t) || t.ReadyMs == 0) {
				unwell++
			}
		}
		if unwell >= j.latest().Update.Parallel {
			return false
		}
	}
	return true
}

// promiseSharers is promise for a task that moves with others. It also covers those that have left and wait for it.
func (r *round) promiseSharers(d *demand, task Allocation, g *diskGroup) {
	if g.promised == nil {
		movers := []Allocation{task}
		for _, a := range slices.Concat(g.placed, g.pending) {
			if a == task || !a.isMoving() {
				continue
			}
			if pins := r.diskPins(a); a.Task().Active() || len(pins) > 0 && pins[0].leaving {
				movers = append(movers, a)
			}
		}
		r.keepRoom(g, movers)
	}
	if g.promised != nil {
		d.wait.Claims = append(d.wait.Claims, Claim{task.Index, g.promised.Id})
	}
}

func (a Allocation) isMoving() bool {
	j := a.Version.Job
	return j.Kind == work.Job_SERVICE && j.task(a.Index).GetCause() == work.Task_MOVED
}

// keepRoom takes room on one node for tasks of a group that move, and returns that node; nil if there is none.
func (r *round) keepRoom(g *diskGroup, movers []Allocation) *Node {
	n := r.home(g)
	if sum := r.askForAll(movers, true); n == nil || !sum.eligible.has(n.at) || !r.fits(sum, n.at) {
		n = r.chooseForAll(movers, true)
	}
	if n == nil {
		n = r.chooseForAll(movers, false)
	}
	if n == nil {
		return nil
	}
	for _, a := range movers {
		r.take(n, a.Version, 1)
		a.Version.Job.user.used.Add(-1, a.Version.Need)
		r.taken = append(r.taken, taking{node: n, version: a.Version, moves: true})
	}
	note(&r.Held, n.Id)
	g.promised = n
	return n
}

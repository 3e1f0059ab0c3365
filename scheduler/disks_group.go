package scheduler

import (
	"cmp"
	"slices"

	"missingos/srv/dc/work"
)

// This file works out which tasks share disks. A round does so once for each disk that it comes across.

// A disk is the uses that have keys in common, and their tasks.
type disk struct {
	sharers
	group *diskGroup
}

// A diskGroup is the tasks of all disks that are connected by tasks with several disks. They belong on one node.
type diskGroup struct {
	sharers
	promised *Node            // where this round keeps room for those that move
	refused  *Version         // the latest for which they could not be brought together
	stuck    map[*Node]string // why they cannot leave a draining node
}

type sharers struct {
	placed  []Allocation // the holders first, then by age
	pending []Allocation
	trial   *Node // where this round has put the first of them
}

// diskOf returns the disk of a use.
func (r *round) diskOf(u diskUse) *disk {
	if d := r.diskByUse[u]; d != nil {
		return d
	}
	d, seen := &disk{}, map[diskKey]bool{}
	r.diskByUse[u] = d
	for uses := []diskUse{u}; len(uses) > 0; uses = uses[1:] {
		next := uses[0]
		for _, a := range next.job.disks.tasks[next.source] {
			if r.keepsDisks(a) {
				d.placed = append(d.placed, a)
			} else if a.isPending() {
				d.pending = append(d.pending, a)
			}
		}
		for _, key := range next.keys() {
			if seen[key] {
				continue
			}
			seen[key] = true
			d.placed = append(d.placed, r.disks.holders[key.dir]...)
			for other := range r.disks.uses[key] {
				if r.diskByUse[other] == nil {
					r.diskByUse[other], uses = d, append(uses, other)
				}
			}
		}
	}
	r.sortSharers(&d.sharers)
	return d
}

// groupOf returns the group of a task; nil if no disk has a say in its node.
func (r *round) groupOf(a Allocation) *diskGroup {
	uses := a.diskUses()
	if len(uses) == 0 {
		return nil
	}
	if g := r.diskOf(uses[0]).group; g != nil {
		return g
	}
	g := &diskGroup{stuck: map[*Node]string{}}
	for ; len(uses) > 0; uses = uses[1:] {
		d := r.diskOf(uses[0])
		if d.group != nil {
			continue
		}
		d.group, g.placed, g.pending = g, append(g.placed, d.placed...), append(g.pending, d.pending...)
		for _, other := range slices.Concat(d.placed, d.pending) {
			uses = append(uses, other.diskUses()...)
		}
	}
	r.sortSharers(&g.sharers)
	return g
}

// sharedGroup is groupOf, but nil for a task that has its disks to itself.
func (r *round) sharedGroup(a Allocation) *diskGroup {
	g, isOther := r.groupOf(a), func(other Allocation) bool { return other != a }
	if g == nil || !slices.ContainsFunc(g.placed, isOther) && !slices.ContainsFunc(g.pending, isOther) {
		return nil
	}
	return g
}

// keepsDisks tells whether a task is on a node, and has its disks there or is about to get them.
func (c *Cell) keepsDisks(a Allocation) bool {
	t := a.Version.Job.task(a.Index)
	if !t.Active() || t.Version != a.Version.Record.Number {
		return false
	}
	return c.holdsDisks(a) || t.Staying() && (c.nodeOf(a).isWorker() || !a.needsWorker())
}

// isPending tells whether a task is to get a node in that version, now or after a delay.
func (a Allocation) isPending() bool {
	j := a.Version.Job
	if j.Phase != work.Job_RUNNING || j.Paused || j.Held != "" || j.Kind == work.Job_CRON {
		return false
	}
	t := j.task(a.Index)
	if a.Index >= j.Count { // an extra task of update.surge
		return j.updating() && a.Index < j.Count+j.surge() && !t.Active() && a.Version.Record.Number == j.Effective
	}
	return j.Due(t) && j.wanted(int(a.Index), t) == a.Version.Record.Number
}

// sortSharers removes duplicates, and the order of the maps that they came from.
func (c *Cell) sortSharers(s *sharers) {
	holds := func(a Allocation) int { return min(1, len(c.disks.held[a.Task().Fence])) }
	slices.SortFunc(s.placed, func(a, b Allocation) int {
		return cmp.Or(holds(b)-holds(a), cmp.Compare(a.Task().Fence, b.Task().Fence))
	})
	slices.SortFunc(s.pending, func(a, b Allocation) int {
		return cmp.Or(cmp.Compare(a.Version.Job.Id, b.Version.Job.Id), cmp.Compare(a.Index, b.Index))
	})
	s.placed, s.pending = slices.Compact(s.placed), slices.Compact(s.pending)
}

// remains tells whether a placed task has not been told to end, by itself or with its job.
func (r *round) remains(a Allocation) bool {
	return r.stays(a.Task()) && a.Version.Job.Phase != work.Job_STOPPING
}

// A diskPin is the node on which a disk is in use.
type diskPin struct {
	diskUse
	node    *Node
	leaving bool // all of its tasks there are ending
}

// diskPins returns a disk of a task for each node that has one, or only one that is leaving. The task can be placed
// if there is none, or a single one that stays.
func (r *round) diskPins(a Allocation) (pins []diskPin) {
	for _, u := range a.diskUses() {
		d, n := r.diskOf(u), r.holderNode(u)
		if n == nil && len(d.placed) > 0 {
			n = r.nodeOf(d.placed[0])
		}
		remainsThere := func(other Allocation) bool { return r.nodeOf(other) == n && r.remains(other) }
		if n != nil && n != d.trial && !slices.ContainsFunc(d.placed, remainsThere) {
			return []diskPin{{u, n, true}}
		}
		n = cmp.Or(n, d.trial)
		if n != nil && !slices.ContainsFunc(pins, func(p diskPin) bool { return p.node == n }) {
			pins = append(pins, diskPin{u, n, false})
		}
	}
	return pins
}

// home returns a node that takes tasks and on which some of a group are or will be; nil if there is none.
func (r *round) home(g *diskGroup) *Node {
	for _, a := range g.placed {
		if n := r.nodeOf(a); r.remains(a) && r.open.has(n.at) {
			return n
		}
	}
	return cmp.Or(g.trial, g.promised)
}

// pinOnTrial has the free disks of a task follow the room that has just been taken for it, until that is given back.
func (r *round) pinOnTrial(a Allocation) {
	g, taken := r.groupOf(a), &r.taken[len(r.taken)-1]
	if g == nil || a.needsWorker() && !taken.node.isWorker() {
		return
	}
	all := []*sharers{&g.sharers}
	for _, u := range a.diskUses() {
		all = append(all, &r.diskOf(u).sharers)
	}
	for _, s := range all {
		if s.trial == nil {
			s.trial, taken.pinned = taken.node, append(taken.pinned, s)
		}
	}
}

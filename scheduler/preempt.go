package scheduler

import (
	"cmp"
	"container/heap"
	"fmt"
	"slices"

	"missingos/srv/dc/work"
)

// relieve takes off a node what is lost, and the preemptible tasks for which it has no room any more.
func (r *round) relieve(n *Node) {
	var borrowers []Allocation
	spare := r.margin(n)
	for _, a := range n.Allocations {
		t := a.Task()
		if t.Fence <= n.LostThrough {
			r.evict(a.Version.Job, t, work.Task_LOST, "its node was lost")
		}
		if a.Version.Preemptible && r.stays(t) {
			borrowers = append(borrowers, a)
		} else if a.Version.Preemptible {
			spare.Add(1, a.Version.Need)
		}
	}
	if !n.measured {
		return
	}
	victims, _ := fewest(borrowers, spare, work.Amount{})
	for _, a := range victims {
		r.evict(a.Version.Job, a.Task(), work.Task_PREEMPTED, "preempted: what it had borrowed is needed")
	}
}

// fewest chooses tasks without which free covers need: the lowest priorities and the youngest first, and none that can stay.
func fewest(tasks []Allocation, free, need work.Amount) (victims []Allocation, ok bool) {
	slices.SortFunc(tasks, func(a, b Allocation) int {
		return cmp.Or(a.Version.Priority-b.Version.Priority, a.weight()-b.weight(), cmp.Compare(b.Task().Fence, a.Task().Fence))
	})
	n := 0
	for ; !free.Covers(&need); n++ {
		if n == len(tasks) {
			return nil, false
		}
		free.Add(1, tasks[n].Version.Need)
	}
	for _, a := range slices.Backward(tasks[:n]) {
		if free.Add(-1, a.Version.Need); !free.Covers(&need) {
			free.Add(1, a.Version.Need)
			victims = append(victims, a)
		}
	}
	return victims, true
}

// weight is how many tasks end if this one is made to.
func (a Allocation) weight() int {
	if a.Version.Together {
		return int(a.Version.Job.Count)
	}
	return 1
}

// obtainable is the most that a task of v can get of a node.
func (c *Cell) obtainable(n *Node, v *Version) work.Amount {
	if v.Preemptible {
		return c.spare(n)
	}
	return c.without(n, v.Priority)
}

// without is what a node would have free without the tasks that are ending, and those below a priority.
func (c *Cell) without(n *Node, priority int) work.Amount {
	free := c.rooms[n.at].free
	for i := range n.bands {
		if b := &n.bands[i]; b.priority < priority || b.priority == leaving {
			free.Add(1, b.amount)
		}
	}
	return free
}

// A damage is what it takes to make room for a task on a node.
type damage struct {
	node     *Node
	victims  []Allocation
	priority int // the highest of theirs; -1 if it is enough to wait for what is ending
	tasks    int
	workMs   int64
}

func (d *damage) compare(o *damage) int {
	return cmp.Or(d.priority-o.priority, d.tasks-o.tasks, cmp.Compare(d.workMs, o.workMs), d.node.at-o.node.at)
}

// obtains tells whether a task would fit on a node without the tasks that are ending, and those below a priority.
func (r *round) obtains(a *ask, n *Node, below int) bool {
	most, need := r.without(n, below), a.needOn(n)
	return most.Covers(&need) && a.eligible.has(n.at) && r.admits(a, n.at)
}

// damage is nil if room cannot be made.
func (r *round) damage(a *ask, n *Node, below int) *damage {
	if !r.obtains(a, n, below) {
		return nil
	}
	var lower []Allocation
	free := r.without(n, 0)
	for _, other := range n.Allocations {
		switch v := other.Version; {
		case v.Priority >= below || v.Preemptible || v.unreserved() || !other.Task().Staying():
		case r.evicted[other.Task().Fence]:
			free.Add(1, v.Need)
		case v.Job != a.Job:
			lower = append(lower, other)
		}
	}
	victims, ok := fewest(lower, free, a.needOn(n))
	if !ok {
		return nil
	}
	d := &damage{node: n, victims: victims, priority: -1}
	for _, v := range victims {
		d.priority, d.tasks, d.workMs = max(d.priority, v.Version.Priority), d.tasks+v.weight(), d.workMs+r.now-v.Task().PlacedMs
	}
	return d
}

// prey is where an ask's search for victims stands. No priority is touched while a lower one will do on any node; within one, a sample of nodes is compared.
type prey struct {
	below   int
	damages queue[*damage]
}

// preempt makes room for a task and gives the node where it will be; nil if it cannot.
func (r *round) preempt(a *ask, index uint32) *Node {
	var d *damage
	switch {
	case a.Preemptible || a.unreserved():
	case a.Job.Kind.PerNode():
		d = r.damage(a, r.byID[uint64(index)], a.Priority)
	default:
		d = r.leastDamage(a)
	}
	return r.inflict(a, d)
}

// inflict evicts the victims of a damage, and returns its node; nil without a damage.
func (r *round) inflict(a *ask, d *damage) *Node {
	if d == nil {
		return nil
	}
	for _, v := range d.victims {
		r.evict(v.Version.Job, v.Task(), work.Task_PREEMPTED, fmt.Sprintf("preempted by %s, of priority %d", a.Job.Name, a.Priority))
	}
	return d.node
}

func (r *round) leastDamage(a *ask) *damage {
	if a.prey == nil {
		a.prey = &prey{damages: queue[*damage]{less: func(a, b *damage) bool { return a.compare(b) < 0 }}}
	}
	for p := a.prey; p.below <= a.Priority; {
		if p.damages.Len() == 0 && !r.stalk(a) {
			p.below++
			continue
		}
		was := heap.Pop(&p.damages).(*damage)
		if d := r.damage(a, was.node, p.below); d != nil {
			if heap.Push(&p.damages, d); d.compare(was) <= 0 {
				return d
			}
		}
	}
	return nil
}

// stalk samples nodes on which room can be made, and tells whether there are any.
func (r *round) stalk(a *ask) bool {
	p, band := a.prey, a.prey.below-1
	if band < 0 {
		band = leaving
	}
	if r.bands[band] == 0 {
		return false
	}
	for at := range a.eligible.from(a.Job.Id) {
		if d := r.damage(a, r.nodes[at], p.below); d != nil {
			if heap.Push(&p.damages, d); p.damages.Len() >= leastSample+r.packer.left {
				break
			}
		}
	}
	return p.damages.Len() > 0
}

// pardon takes back all evictions but the first keep.
func (r *round) pardon(keep int) {
	for _, e := range r.Plan.Evictions[keep:] {
		delete(r.evicted, e.Fence)
		r.steps--
	}
	r.Plan.Evictions = r.Plan.Evictions[:keep]
}

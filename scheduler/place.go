package scheduler

import (
	"math"
	"slices"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// An ask is tasks of one version that want nodes.
type ask struct {
	*Version
	tasks []uint32

	// Set by prepare. Nodes are named by position.
	eligible  bitmap
	preferred []bitmap
	avoided   map[int]bool // where one has just failed, or was moved from
	own       map[int]int  // tasks of the job by node; nil if they may lie together
	domains   *column      // nil without a spread
	perDomain []int
	prey      *prey
	claims    map[uint32]*Node
	bound     reservationSet // those that the next task must respect
	exhausted bool           // a task with disks that could have gone to any node has found none
}

func (r *round) prepare(a *ask) {
	if a.eligible != nil {
		return
	}
	j := a.Job
	a.eligible, a.avoided = r.eligible(a.Version), map[int]bool{}
	a.eligible.and(r.awake)
	a.bound = r.bound(a.Version)
	a.claims = make(map[uint32]*Node, len(r.claims[j.Id]))
	for _, x := range r.claims[j.Id] {
		a.claims[x.Task] = r.byID[x.Node]
	}
	for _, x := range a.Prefer {
		a.preferred = append(a.preferred, r.matching(x))
	}
	for _, index := range a.tasks {
		if t := j.task(index); t.GetCause() == work.Task_MOVED || t.GetCause() == work.Task_CRASHED && !a.sticks(t) {
			a.avoided[r.byID[t.Node].at] = true
		}
		if slow := j.Stages.BackupOf(index); slow != 0 {
			a.avoided[r.byID[j.task(slow).Node].at] = true
		}
	}
	if !a.Distinct && a.Spread == "" && j.Kind != work.Job_SERVICE {
		return
	}
	if a.own = map[int]int{}; a.Spread != "" && a.Spread != "node" {
		a.domains = r.column(a.Spread)
		a.perDomain = make([]int, len(a.domains.values))
	}
	for _, t := range j.Tasks {
		if t.Active() {
			a.count(r.byID[t.Node].at)
		}
	}
	for _, t := range r.taken {
		if t.version.Job == j {
			a.count(t.node.at)
		}
	}
}

func (a *ask) count(at int) {
	if a.own != nil {
		a.own[at]++
	}
	if a.domains != nil {
		a.perDomain[a.domains.domain[at]]++
	}
}

// sticks tells whether a task is restarted where it was.
func (a *ask) sticks(t *work.Task) bool {
	return a.Job.Kind == work.Job_SERVICE && t.GetCause() == work.Task_CRASHED && int(t.Failures)%(a.Restart.Attempts+1) != 0
}

// serve places up to most tasks of a demand's first ask, and drops the ask if nothing more can be done for it.
func (r *round) serve(d *demand, most int) {
	if len(d.asks) == 0 {
		return
	}
	a := d.asks[0]
	allowed, _ := a.allowance()
	if allowed < len(a.tasks) {
		d.wait.Quota = true
	}
	if a.Together {
		if most = len(a.tasks); allowed < most {
			most = 0
		}
	}
	n := max(0, min(most, len(a.tasks), allowed, d.slots))
	served := 0
	if a.bound = r.bound(a.Version); n > 0 && !r.full[fullClass{a.Class, a.bound}] {
		served = r.place(d, a, a.tasks[:n])
	}
	if x := a.Job.reservation(); x != nil && served > 0 {
		r.met |= x.bit
	}
	if served < n {
		d.wait.awaitReservations(a.bound)
	}
	a.tasks, d.slots = a.tasks[n:], d.slots-served
	if served < n && !slices.Contains(d.wait.Room, a.Version) {
		d.wait.Room = append(d.wait.Room, a.Version)
	}
	if served < n && a.HasLocalVolume() {
		d.wait.Fleet = true // also for the removal of a volume
	}
	if a.HasDisk() { // also for those that are placed: see redirect
		d.wait.Fleet, d.wait.Disks = d.wait.Fleet || served < n, true
	}
	noRoom := served < n && !a.differs()
	if noRoom && !a.Distinct && !a.Together && (a.exhausted || !a.HasDisk()) {
		r.full[fullClass{a.Class, a.bound}] = true
	}
	if n == 0 || len(a.tasks) == 0 || noRoom {
		d.asks = d.asks[1:]
	}
}

// differs tells whether a task may find a node although an earlier one of the ask has not.
func (a *ask) differs() bool {
	ownDisk := func(v jobspec.Volume) bool { return v.IsDisk() && v.PerIndex() }
	return a.Job.Kind.PerNode() || a.HasLocalVolume() || !a.exhausted && slices.ContainsFunc(a.Volumes, ownDisk)
}

// allowance is how many more tasks the owner's quota admits, and by which resource.
func (v *Version) allowance() (tasks int, by work.Resource) {
	u := v.Job.user
	used, need := v.charged()
	tasks = math.MaxInt32
	for r := range work.Resources {
		if u.quota[r] > 0 && need[r] > 0 {
			if n := int(max(0, u.quota[r]-used[r]) / need[r]); n < tasks {
				tasks, by = n, r
			}
		}
	}
	if tasks == 0 && v.isFirstSession() {
		tasks = 1
	}
	return tasks, by
}

// place gives tasks nodes, or victims. It tells how many have got either.
func (r *round) place(d *demand, a *ask, tasks []uint32) int {
	r.prepare(a)
	r.outOfTurn = r.outOfTurn || a.Class != a.Job.latest().Class
	r.packer.begin(r, a, len(tasks))
	taken, evictions := len(r.taken), len(r.Plan.Evictions)
	p := &work.Placement{Job: a.Job.Id, Seen: a.Job.Version, Version: a.Record.Number}
	var claims []Claim
	for _, index := range tasks {
		if !a.Together {
			a.bound = r.bound(a.Version) // it depends on the owner's share
		}
		n := r.find(a, index)
		if n == nil && a.differs() {
			continue
		} else if n == nil {
			break
		}
		now := r.fits(a, n.at)
		if now {
			p.Tasks, p.Nodes = append(p.Tasks, index), append(p.Nodes, n.Id)
		}
		if r.reserve(a, n); !now || a.Together {
			claims = append(claims, Claim{index, n.Id})
		}
		r.pinOnTrial(Allocation{a.Version, index})
	}
	served := len(r.taken) - taken
	if a.Together && served < len(tasks) {
		r.giveBack(taken)
		r.pardon(evictions)
		return 0
	}
	if len(p.Tasks) < served {
		d.wait.Claims = append(d.wait.Claims, claims...)
		for _, x := range claims {
			note(&r.Held, x.Node)
		}
	}
	if len(p.Tasks) > 0 && (!a.Together || len(p.Tasks) == served) {
		r.Plan.Placements = append(r.Plan.Placements, p)
		r.steps += len(p.Tasks)
	}
	return served
}

func (r *round) reserve(a *ask, n *Node) {
	r.take(n, a.Version, 1)
	r.taken = append(r.taken, taking{node: n, version: a.Version})
	a.count(n.at)
}

// find gives a node that has room for a task, or will have when tasks there have ended; nil if there is none.
func (r *round) find(a *ask, index uint32) *Node {
	if _, held := r.heldBack(a.Version, index); held {
		return nil
	}
	if a.HasDisk() {
		return r.findWithDisks(a, index)
	}
	if pins := r.pins(a.Version, index); len(pins) > 0 {
		return r.findPinned(a, index, pins)
	}
	return r.findAnywhere(a, index)
}

// findAnywhere is find for a task that no volume ties to a node.
func (r *round) findAnywhere(a *ask, index uint32) *Node {
	claim := a.claims[index]
	if claim != nil && (a.Preemptible || !r.obtains(a, claim, 0)) {
		claim = nil
	}
	if claim != nil && r.fits(a, claim.at) {
		return claim
	}
	switch n := r.choose(a, index); {
	case claim != nil && (n == nil || r.claimed.has(n.at)):
		return claim
	case n != nil:
		return n
	}
	return r.preempt(a, index)
}

// choose gives a task the first of the nodes it wishes for that has room, or else the packer's best; nil if there is none.
func (r *round) choose(a *ask, index uint32) *Node {
	pinned := a.Job.Kind.PerNode()
	var wishes []uint64
	switch t, near := a.Job.task(index), a.Record.Near; {
	case pinned:
		wishes = []uint64{uint64(index)}
	case a.sticks(t):
		wishes = []uint64{t.Node}
	case len(near) == 1:
		wishes = near[0].Nodes
	case int(index) < len(near):
		wishes = near[index].Nodes
	}
	for _, id := range wishes {
		n := r.byID[id]
		if n != nil && a.eligible.has(n.at) && r.fits(a, n.at) && (pinned || a.sticks(a.Job.task(index)) || a.indifferent(n.at)) {
			return n
		}
	}
	if pinned {
		return nil
	}
	return r.packer.next()
}

// indifferent tells whether nothing that counts for more than being near an input speaks against a node.
func (a *ask) indifferent(at int) bool {
	return a.dislike(at) == 0 && (a.domains == nil || a.perDomain[a.domains.domain[at]] == slices.Min(a.perDomain))
}

// fits tells whether an eligible node can take one more task.
func (c *Cell) fits(a *ask, at int) bool {
	if a.Preemptible {
		spare := c.spare(c.nodes[at])
		return spare.Covers(&a.Need) && c.admits(a, at)
	}
	if a.unreserved() {
		return c.nodes[at].takesUnreserved(a.Version) && c.admits(a, at)
	}
	free := &c.rooms[at].free
	if !free.Covers(&a.Need) {
		return false
	}
	return (a.bound == 0 || free.Covers(new(a.needOn(c.nodes[at])))) && c.admits(a, at)
}

// admits is fits but for amounts.
func (c *Cell) admits(a *ask, at int) bool {
	return (!a.Distinct || a.own[at] == 0) && (len(a.static) == 0 || c.nodes[at].portTaken(a.Version) == 0) &&
		(len(a.namedGPUs) == 0 || !c.nodes[at].gpuTaken(a.Version))
}

// portTaken gives a port of v that is in use; 0 if none is.
func (n *Node) portTaken(v *Version) uint32 {
	for _, p := range v.static {
		if slices.Contains(n.ports, p) {
			return p
		}
	}
	return 0
}

// Helps tells whether a node may have room for a task of v, if need be by preemption. It is the same for all of a Class.
func (c *Cell) Helps(n *Node, v *Version) bool {
	most := c.obtainable(n, v)
	if !c.open.has(n.at) || !v.unreserved() && !most.Covers(&v.Need) || n.portTaken(v) != 0 || c.barred(v, n) {
		return false
	}
	for _, x := range v.requires {
		if !c.matching(x).has(n.at) {
			return false
		}
	}
	return true
}

package scheduler

import (
	"fmt"
	"iter"
	"maps"
	"slices"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/work"
)

// A Cell is the nodes and the live jobs of a cluster, as of a revision.
type Cell struct {
	Revision uint64

	nodes  []*Node // by position
	rooms  []room  // likewise: what a search reads, side by side
	open   bitmap  // nodes that take tasks
	used   bitmap  // nodes that have some, but for preemptible ones
	awake  bitmap  // nodes whose daemon is not restarting: they keep their tasks, and get no more
	byID   map[uint64]*Node
	labels labels
	total  work.Amount // of live nodes
	jobs   map[uint64]*Job
	users  map[uint32]*user
	locals map[work.LocalKey]*work.LocalVolume
	disks  diskIndex
	bands  [leaving + 1]int // tasks, by band

	workersOnly bool // the setting

	reservations []*reservation  // the oldest first
	waiting      map[uint64]*Job // for capacity
	reviewMs     int64
	fence        uint64 // the highest of any task
}

// A Node is a machine and what is on it.
type Node struct {
	*work.Node
	Removed     bool   // from the cluster; the leader sets it, and only explanations use it
	Revision    uint64 // when its orders last changed
	Allocations []Allocation
	Locals      map[uint64]*work.LocalVolume // by id

	at          int
	lent, slack work.Amount
	measured    bool  // slack is known
	unreserved  int64 // tasks
	sessions    int64 // among those
	bands       []band
	ports       []uint32
	holds       []hold
}

type room struct {
	free              work.Amount
	perCPU, perMemory float32 // 1 / capacity
	tasks             int32
}

// A band is what the tasks of one priority take of a node. Preemptible tasks are in none.
type band struct {
	priority int
	amount   work.Amount
}

// leaving is the band of tasks that have been told to end.
const leaving = jobspec.MaxPriority + 1

// An Allocation is a task on a node.
type Allocation struct {
	Version *Version
	Index   uint32
}

// Task is its record.
func (a Allocation) Task() *work.Task { return a.Version.Job.Tasks[a.Index] }

// A Job is a live job.
type Job struct {
	*work.Job
	Tasks    []*work.Task // by index; nil if never placed
	Versions map[uint32]*Version
	Held     string // why it may start no task now, if so
	user     *user
	turn     turn
	movers   int   // tasks that were told to move and have no other node yet
	weight   int   // what it adds to user.tasks
	queuedMs int64 // its place in the queue for reservations
	lapses   int   // its reservations that have run out since it last started a task

	disks *jobDisks // nil if no version has one
}

// A Version is a spec that is in use.
type Version struct {
	*jobspec.Spec
	Job    *Job
	Record *work.Version
	Need   work.Amount // what a task reserves: nothing if the version is unreserved, else what the spec asks for
	Class  string      // equal for versions whose tasks fit on the same nodes

	requires []jobspec.Constraint
	static   []uint32
	err      error // this program cannot read it

	namedGPUs []string
	untrusted bool // it reads a snapshot that only workers may mount
}

type user struct {
	used, quota work.Amount
	jobs, tasks int // alive, and desired by those
	sessions    sessions

	reservation    *reservation
	reserveAfterMs int64
}

// News is what changes mean to those who wait. Its lists may repeat ids.
type News struct {
	Jobs    []uint64 // have something to be done, or have ended
	Health  []uint64 // jobs of which a task has become ready or ceased to be
	Roomier []uint64 // nodes that may take what they did not
	Pressed []uint64 // nodes of which tasks are to be taken off
	Ordered []uint64 // nodes that have something new to do
	Users   []uint32 // who take less, or may take more
	Fleet   bool     // nodes have come, gone or changed
	Disks   bool     // something has changed for a job that has disks
}

// NewCell makes an empty one.
func NewCell() *Cell {
	return &Cell{
		byID: map[uint64]*Node{}, jobs: map[uint64]*Job{}, users: map[uint32]*user{}, labels: newLabels(),
		locals: map[work.LocalKey]*work.LocalVolume{}, waiting: map[uint64]*Job{}, disks: newDiskIndex(),
	}
}

// Job finds a live job; nil if there is none.
func (c *Cell) Job(id uint64) *Job { return c.jobs[id] }

// Jobs gives the live jobs, in no order.
func (c *Cell) Jobs() iter.Seq[*Job] { return maps.Values(c.jobs) }

// Node finds a node; nil if it never registered.
func (c *Cell) Node(id uint64) *Node { return c.byID[id] }

// Nodes are all that ever registered. The slice is the cell's.
func (c *Cell) Nodes() []*Node { return c.nodes }

// Load tells what a node has given away.
func (c *Cell) Load(n *Node) *work.Load {
	reserved := work.AmountOf(n.Capacity)
	reserved.Add(-1, c.rooms[n.at].free)
	reserved[work.Slots] += n.unreserved
	return &work.Load{Node: n.Node, Reserved: reserved.Slice(), Lent: n.lent.Slice(), Slack: n.slack.Slice()}
}

// Update takes in a change, whose records it keeps, and adds to news.
func (c *Cell) Update(change *work.Change, news *News) {
	c.Revision = change.Revision
	if change.Settings != nil {
		c.setQuotas(change.Settings.Quotas, news)
		c.setWorkersOnly(change.Settings.GetWorkersOnly(), news)
	}
	for _, n := range change.Nodes {
		c.setNode(n, news)
	}
	for _, v := range change.Locals {
		c.setLocal(v, news)
	}
	for _, j := range change.Jobs {
		c.setJob(j, news)
	}
	for _, v := range change.Versions {
		if j := c.jobs[v.Job]; j.Versions[v.Number] == nil {
			j.Versions[v.Number] = newVersion(j, v)
		} else if v.Unreserved && !j.Versions[v.Number].unreserved() {
			c.unreserve(j, v, news)
		} else if j.Stages != nil || j.Versions[v.Number].Record.Pull != nil { // it has its splits, or its image
			j.Versions[v.Number].Record = v
		}
	}
	for _, tasks := range change.Tasks {
		j := c.jobs[tasks.Job]
		for _, t := range tasks.Tasks {
			c.setTask(j, t, news)
		}
	}
	for _, record := range change.Jobs {
		j := c.jobs[record.Id]
		hadDisks := j.disks != nil
		c.settle(j)
		news.Disks = news.Disks || hadDisks || j.disks != nil
	}
	for _, v := range change.Disks {
		c.addHolders(v, news)
	}
}

// settle comes when all records of a job have been taken in.
func (c *Cell) settle(j *Job) {
	maps.DeleteFunc(j.Versions, func(number uint32, _ *Version) bool { return !j.Uses(number) })
	if j.user.tasks -= j.weight; j.Ended() {
		j.user.jobs--
		delete(c.jobs, j.Id)
		c.disks.dropJob(j)
		return
	}
	c.disks.indexJob(j, j.latest().Record.Delegation)
	j.turn, j.weight = turnOf(j), max(int(j.Count), j.latest().Count)
	j.user.tasks += j.weight
}

// Backlog is how many live jobs a user has, and how many tasks those desire.
func (c *Cell) Backlog(uid uint32) (jobs, tasks int) { return c.user(uid).jobs, c.user(uid).tasks }

// Measure takes in what the services of a node have reserved and do not use.
func (c *Cell) Measure(n *Node, slack work.Amount, news *News) {
	if !n.slack.Covers(&slack) {
		note(&news.Roomier, n.Id)
	}
	if n.slack, n.measured = slack, true; c.overlent(n) {
		note(&news.Pressed, n.Id)
	}
}

func note[T comparable](list *[]T, id T) {
	if n := len(*list); n == 0 || (*list)[n-1] != id {
		*list = append(*list, id)
	}
}

func (c *Cell) user(uid uint32) *user {
	if c.users[uid] == nil {
		c.users[uid] = &user{}
	}
	return c.users[uid]
}

func (c *Cell) setQuotas(quotas []*work.Quota, news *News) {
	news.Disks = true // see immovable
	for uid, u := range c.users {
		u.quota = work.Amount{}
		note(&news.Users, uid)
	}
	for _, q := range quotas {
		c.user(q.Uid).quota = work.AmountOf(q.Most)
	}
}

func (c *Cell) setNode(record *work.Node, news *News) {
	n := c.byID[record.Id]
	if n == nil {
		n = &Node{Node: &work.Node{}, at: len(c.nodes)}
		c.nodes, c.rooms, c.byID[record.Id] = append(c.nodes, n), append(c.rooms, room{}), n
	}
	r, was, is := &c.rooms[n.at], work.AmountOf(n.Capacity), work.AmountOf(record.Capacity)
	r.free.Add(-1, was)
	r.free.Add(1, is)
	r.perCPU, r.perMemory = 1/float32(max(1, is[work.CPU])), 1/float32(max(1, is[work.Memory]))
	if n.Live {
		c.total.Add(-1, was)
	}
	if record.Live {
		c.total.Add(1, is)
	}
	n.Node, news.Fleet = record, true
	c.open.set(n.at, n.Live && !n.Draining)
	c.used.set(n.at, r.tasks > 0)
	c.awake.set(n.at, !n.Restarting)
	c.labels.update(n)
	c.order(n, news)
	note(&news.Roomier, n.Id)
	note(&news.Pressed, n.Id)
	for _, a := range n.Allocations {
		note(&news.Jobs, a.Version.Job.Id)
	}
}

func (c *Cell) order(n *Node, news *News) {
	if n.Revision != c.Revision {
		n.Revision = c.Revision
		note(&news.Ordered, n.Id)
	}
}

func (c *Cell) setJob(is *work.Job, news *News) {
	j := c.jobs[is.Id]
	if j == nil {
		j = &Job{Job: &work.Job{}, Versions: map[uint32]*Version{}, user: c.user(is.Owner.GetUid())}
		c.jobs[is.Id] = j
		j.user.jobs++
	}
	was := j.Job
	j.Job = is
	j.Tasks = append(j.Tasks, make([]*work.Task, int(is.Top)-len(j.Tasks))...)
	halted := was.Phase != is.Phase || was.Paused != is.Paused || was.Freeze.GetUntilMs() != is.Freeze.GetUntilMs()
	halted = halted || was.Breakpoints.GetRevision() != is.Breakpoints.GetRevision()
	if was.Pull != is.Pull {
		note(&news.Jobs, j.Id)
	}
	if halted || was.Version != is.Version || was.Count != is.Count || was.Update != is.Update || was.FiredMs != is.FiredMs {
		note(&news.Jobs, j.Id)
	}
	same := !halted && was.Kill == is.Kill &&
		slices.EqualFunc(was.Signals, is.Signals, func(a, b *work.Signal) bool { return a.Serial == b.Serial })
	if same && was.Version == is.Version {
		return
	}
	for _, t := range j.Tasks {
		if t.Active() && (!same || j.Versions[t.Version].HasLivePeers()) {
			c.order(c.byID[t.Node], news)
		}
	}
}

// notHostOnly keeps a task off the nodes whose trial of its kind of sandbox has failed.
func notHostOnly(asHostRoot bool) jobspec.Constraint {
	if asHostRoot {
		return jobspec.Constraint{Label: jobspec.HostOnlyLabel, Op: "!=", Value: "true|root"}
	}
	return jobspec.Constraint{Label: jobspec.HostOnlyLabel, Op: "!=", Value: "true"}
}

func newVersion(j *Job, record *work.Version) *Version {
	s, err := jobspec.ParseKept(record.Spec, record.Sbatch)
	if err != nil {
		s = &jobspec.Spec{}
	}
	v := &Version{Spec: s, Job: j, Record: record, requires: s.Requires(), static: s.StaticPorts(), err: err}
	v.namedGPUs = s.NamedGPUs()
	sandbox := jobspec.Constraint{Label: jobspec.SandboxLabel, Op: "==", Value: "true"}
	if record.Delegation.GetContained() && !slices.Contains(v.requires, sandbox) {
		v.requires = append(v.requires, sandbox)
	}
	if !s.Host {
		asHostRoot := j.Owner.GetUid() == 0 && !s.ChangesUser(j.Owner, record.ByRoot) && s.Image == "" &&
			!s.OwnUsers && !record.Delegation.GetContained()
		v.requires = append(v.requires, notHostOnly(asHostRoot))
	}
	// A worker may speak only for the owner of a job.
	if s.ChangesUser(j.Owner, record.ByRoot) || s.ProgramsChangeUser(j.Owner, record.ByRoot) {
		v.requires = append(v.requires, jobspec.Constraint{Label: "role", Op: "!=", Value: "worker"})
	}
	if !record.Unreserved {
		v.Need = s.Need
	}
	v.Class = fmt.Sprintf("%v %d %t %v %q %t", v.Need, s.Priority, s.Preemptible, v.static, v.requires, v.isUsers())
	return v
}

func (c *Cell) setTask(j *Job, is *work.Task, news *News) {
	was := j.Tasks[is.Index]
	j.Tasks[is.Index] = is
	if was.GetCause() == work.Task_MOVED {
		j.movers--
	}
	if is.Cause == work.Task_MOVED {
		j.movers++
	}
	if was.GetReadyMs() != is.ReadyMs {
		note(&news.Health, j.Id)
	}
	if was.Active() && is.Active() && was.Fence == is.Fence && was.Cause == is.Cause && was.Kill == is.Kill {
		return
	}
	if was.Active() {
		n, a := c.byID[was.Node], Allocation{j.Versions[was.Version], was.Index}
		at := slices.Index(n.Allocations, a)
		n.Allocations = slices.Delete(n.Allocations, at, at+1)
		news.Disks = news.Disks || len(c.disks.uses) > 0 && j.user.overQuota() // see immovable
		c.count(n, a.Version, was, -1, news)
		if !is.Active() || is.Fence != was.Fence {
			c.disks.dropHolder(a, was.Fence)
		}
		if x := j.user.reservation; x != nil && was.Fence <= x.fence && !is.Active() {
			x.earlier.Add(-1, a.Version.Need)
		}
		note(&news.Jobs, j.Id)
		note(&news.Roomier, n.Id)
		note(&news.Users, j.Owner.GetUid())
	}
	if is.Active() {
		n, a := c.byID[is.Node], Allocation{j.Versions[is.Version], is.Index}
		n.Allocations = append(n.Allocations, a)
		c.count(n, a.Version, is, 1, news)
		c.fence = max(c.fence, is.Fence)
	}
}

// count puts a task on a node (sign 1) or takes it off (-1).
func (c *Cell) count(n *Node, v *Version, t *work.Task, sign int64, news *News) {
	c.take(n, v, sign)
	c.order(n, news)
	if c.overlent(n) {
		note(&news.Pressed, n.Id)
	}
	if v.Preemptible || v.unreserved() {
		return
	}
	priority := v.Priority
	if !t.Staying() {
		priority = leaving
	}
	at := slices.IndexFunc(n.bands, func(b band) bool { return b.priority == priority })
	if at < 0 {
		at, n.bands = len(n.bands), append(n.bands, band{priority: priority})
	}
	c.bands[priority] += int(sign)
	if n.bands[at].amount.Add(sign, v.Need); n.bands[at].amount[work.Slots] == 0 {
		n.bands = slices.Delete(n.bands, at, at+1)
	}
}

// take is the part of count that a round also does on trial.
func (c *Cell) take(n *Node, v *Version, sign int64) {
	v.Job.user.used.Add(sign, v.Need)
	if v.isSession() {
		v.Job.user.sessions.add(sign, v)
	}
	if v.Preemptible {
		n.lent.Add(sign, v.Need)
		return
	}
	if r := &c.rooms[n.at]; v.unreserved() {
		if n.unreserved += sign; v.isSession() {
			n.sessions += sign
		}
	} else {
		r.free.Add(-sign, v.Need)
		r.tasks += int32(sign)
		c.used.set(n.at, r.tasks > 0)
	}
	if sign > 0 {
		n.ports = append(n.ports, v.static...)
	} else if len(v.static) > 0 {
		n.ports = slices.DeleteFunc(n.ports, func(p uint32) bool { return slices.Contains(v.static, p) })
	}
}

// spare is what preemptible tasks may take besides: what is free or slack, and not lent.
func (c *Cell) spare(n *Node) work.Amount {
	spare, capacity := c.rooms[n.at].free, work.AmountOf(n.Capacity)
	for r := range spare {
		spare[r] = max(0, min(spare[r]+n.slack[r], capacity[r])) - n.lent[r]
	}
	return spare
}

// margin is spare for the preemptible tasks that are on the node already. A node whose drive is full offers no slots,
// but that is only to keep new tasks away.
func (c *Cell) margin(n *Node) work.Amount {
	spare := c.spare(n)
	if work.AmountOf(n.Capacity)[work.Slots] == 0 {
		spare[work.Slots] = 0
	}
	return spare
}

func (c *Cell) overlent(n *Node) bool {
	if n.lent[work.Slots] == 0 || !n.measured {
		return false
	}
	spare := c.margin(n)
	return !spare.Covers(&work.Amount{})
}

// latest is the version that says how the job is updated, and how many of its tasks may run.
func (j *Job) latest() *Version { return j.Versions[j.Version] }

func (j *Job) task(index uint32) *work.Task {
	if int(index) < len(j.Tasks) {
		return j.Tasks[index]
	}
	return nil
}

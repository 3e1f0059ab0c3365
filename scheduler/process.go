package scheduler

import (
	"cmp"
	"container/heap"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// An Evaluation is what is to be looked at: jobs, and nodes that may have tasks to be taken off, each once and in any order.
type Evaluation struct {
	Jobs, Nodes []uint64
	NowMs       int64
	Claims      map[uint64][]Claim // by job: those of its last Wait
}

// A Claim is the node on which room is being made for a task. It is a hint, which spares the search and keeps preemptors from taking each other's room.
type Claim struct {
	Task uint32
	Node uint64
}

// A Result is a plan, and what of the evaluation it has dealt with. The rest did not fit into it.
type Result struct {
	Plan  *work.Plan
	Waits []Wait // one for each job dealt with
	Nodes []uint64
	Held  []uint64 // nodes on which room was kept for a task that cannot take it yet
}

// A Wait says for what a job is to be evaluated again, beside [News.Jobs].
type Wait struct {
	Job     uint64
	Room    []*Version // a node of which [Cell.Helps] says so
	Quota   bool
	Health  bool
	Fleet   bool
	Disks   bool
	Claims  []Claim // with any, it must be part of every evaluation, to keep others from the room that is being made for it
	UntilMs int64
}

func (w *Wait) until(ms int64) { w.UntilMs = min(cmp.Or(w.UntilMs, ms), ms) }

// A round is one call of Process. It takes room in the cell on trial, and gives all back at its end.
type round struct {
	*Cell
	Result
	now     int64
	steps   int
	taken   []taking
	evicted map[uint64]bool    // by fencing token
	full    map[fullClass]bool // for which no node is left
	met     reservationSet     // reservations whose jobs have been served
	drains  []*demand          // that have been served, but for their tasks on draining nodes
	claims  map[uint64][]Claim
	claimed bitmap
	packer  packer
	// outOfTurn: a version other than the latest was served. Somebody who was turned away may preempt what this
	// plan places.
	outOfTurn bool
	diskByUse map[diskUse]*disk
	postponed []turn             // not yet back in the queue
	rests     map[uint64]*demand // by job: what is left for such a turn
}

type taking struct {
	node    *Node
	version *Version
	moves   bool       // the task counts against its owner's quota already
	pinned  []*sharers // whose trial it has set
}

const maxEvictions = 2 * dc.MaxPlanSteps

// Process makes a plan of about dc.MaxPlanSteps at most. It leaves the cell as it was.
func Process(c *Cell, e Evaluation) Result {
	r := newRound(c, e.NowMs)
	defer r.giveBack(0)
	r.claims, r.claimed = e.Claims, make(bitmap, len(c.open))
	for _, claims := range e.Claims {
		for _, x := range claims {
			r.claimed.set(c.byID[x.Node].at, true)
		}
	}
	for _, id := range slices.Sorted(slices.Values(e.Nodes)) {
		if r.closed() {
			break
		}
		r.relieve(c.byID[id])
		r.Result.Nodes = append(r.Result.Nodes, id)
	}
	for turns := r.queue(e.Jobs); len(turns) > 0 && !r.closed(); {
		n := 1
		for n < len(turns) && turns[n].rank == turns[0].rank {
			n++
		}
		r.share(turns[:n])
		if turns = turns[n:]; len(r.postponed) > 0 {
			turns, r.postponed = sortTurns(append(turns, r.postponed...)), nil
		}
	}
	if r.drainAll(); r.outOfTurn {
		for _, p := range r.Plan.Placements {
			r.Held = append(r.Held, p.Nodes...)
		}
	}
	if len(r.Plan.Evictions) > maxEvictions { // a task can have a thousand victims; the next round finds the rest
		r.Plan.Evictions, r.Waits, r.Result.Nodes = r.Plan.Evictions[:maxEvictions], nil, nil
	}
	return r.Result
}

func newRound(c *Cell, nowMs int64) *round {
	return &round{
		Cell: c, Result: Result{Plan: &work.Plan{}}, now: nowMs, evicted: map[uint64]bool{}, full: map[fullClass]bool{},
		diskByUse: map[diskUse]*disk{}, rests: map[uint64]*demand{},
	}
}

func (r *round) closed() bool { return r.steps >= dc.MaxPlanSteps }

// giveBack returns all room that was taken but the first keep.
func (r *round) giveBack(keep int) {
	for _, t := range r.taken[keep:] {
		if r.take(t.node, t.version, -1); t.moves {
			t.version.Job.user.used.Add(1, t.version.Need)
		}
		for _, s := range t.pinned {
			s.trial = nil
		}
	}
	r.taken = r.taken[:keep]
}

func (r *round) evict(j *Job, t *work.Task, cause work.Task_Cause, reason string) {
	kill := cause == work.Task_PREEMPTED && j.Versions[t.Version].Preemptible
	r.Plan.Evictions = append(r.Plan.Evictions, &work.Eviction{Job: j.Id, Task: t.Index, Fence: t.Fence, Cause: cause, Kill: kill, Reason: reason})
	r.evicted[t.Fence] = true
	r.steps++
}

// stays tells whether a task is on a node, and neither this plan nor an earlier one ends it.
func (r *round) stays(t *work.Task) bool { return t.Staying() && !r.evicted[t.Fence] }

func (r *round) decide(j *Job, d *work.Decision) {
	d.Job, d.Seen = j.Id, j.Version
	r.Plan.Decisions = append(r.Plan.Decisions, d)
	r.steps += 1 + len(d.Reason)/100 // a plan must fit into a command
}

// A turn is a job in the queue of a round.
type turn struct {
	rank int
	uid  uint32
	id   uint64
}

// turnOf is a job's first turn. During an update it may start tasks of two versions, each in its own turn.
func turnOf(j *Job) turn {
	rank := j.latest().rank()
	if stable := j.Versions[j.Stable]; stable != nil {
		rank = min(rank, stable.rank())
	}
	return turnAt(j, rank)
}

// turnAt makes a service that gave up a task for the promise of room the first of its priority.
func turnAt(j *Job, rank int) turn {
	if j.moving() {
		rank--
	}
	return turn{rank, j.Owner.GetUid(), j.Id}
}

// rank is even. It puts preemptible tasks last: they take what is left.
func (v *Version) rank() int {
	if v.Preemptible {
		return 2 * (leaving - v.Priority)
	}
	return -2 * v.Priority
}

// postpone gives a demand another turn if all its asks rank below the present one. Served out of turn, a task would
// take the room that another has made by preempting it, again and again.
func (r *round) postpone(d *demand, now turn) bool {
	slices.SortStableFunc(d.asks, func(a, b *ask) int { return a.Version.rank() - b.Version.rank() })
	if len(d.asks) == 0 || d.asks[0].Version.rank() <= now.rank+1 {
		return false
	}
	r.postponed, r.rests[now.id] = append(r.postponed, turnAt(d.job, d.asks[0].Version.rank())), d
	return true
}

// queue orders jobs by priority, user and age.
func (r *round) queue(ids []uint64) []turn {
	turns := make([]turn, 0, len(ids))
	for _, id := range ids {
		j := r.jobs[id]
		if j == nil {
			r.Waits = append(r.Waits, Wait{Job: id})
			continue
		}
		turns = append(turns, j.turn)
	}
	return sortTurns(turns)
}

func sortTurns(turns []turn) []turn {
	slices.SortFunc(turns, func(a, b turn) int { return cmp.Or(a.rank-b.rank, cmp.Compare(a.uid, b.uid), cmp.Compare(a.id, b.id)) })
	return turns
}

// A line is the jobs of one user at one priority.
type line struct {
	turns  []turn
	demand *demand // of the first, once it has been reconciled
	share  float64
}

// fairness is by how much of the cell a user may get ahead of another, so that a large cell is not dealt task by task.
const fairness = 0.001

// share serves jobs of one priority: always the user with the least dominant share.
func (r *round) share(turns []turn) {
	lines := &queue[*line]{less: func(a, b *line) bool {
		return cmp.Or(cmp.Compare(a.share, b.share), cmp.Compare(a.turns[0].id, b.turns[0].id)) < 0
	}}
	for first, i := 0, 1; i <= len(turns); i++ {
		if i == len(turns) || turns[i].uid != turns[first].uid {
			heap.Push(lines, &line{turns: turns[first:i], share: r.users[turns[first].uid].used.Share(r.total)})
			first = i
		}
	}
	for lines.Len() > 0 && !r.closed() {
		l := heap.Pop(lines).(*line)
		j := r.jobs[l.turns[0].id]
		if l.demand = cmp.Or(l.demand, r.rests[j.Id]); l.demand == nil {
			l.demand = r.hopeless(j)
		}
		if l.demand == nil {
			if l.demand = r.reconcile(j); r.closed() {
				return // it may have more to evict
			}
		}
		most := dc.MaxPlanSteps - r.steps
		if each := j.latest().Need.Share(r.total); lines.Len() > 0 && each > 0 {
			most = min(most, max(1, int((lines.items[0].share-l.share+fairness)/each)))
		}
		if r.postpone(l.demand, l.turns[0]) {
			l.turns, l.demand = l.turns[1:], nil
		} else if r.serve(l.demand, most); len(l.demand.asks) == 0 {
			r.served(l.demand)
			l.turns, l.demand = l.turns[1:], nil
		}
		if l.share = j.user.used.Share(r.total); len(l.turns) > 0 {
			heap.Push(lines, l)
		}
	}
}

func (r *round) served(d *demand) {
	if len(d.draining) > 0 {
		r.drains = append(r.drains, d)
	} else {
		r.Waits = append(r.Waits, d.wait)
	}
}

// A queue is a heap.Interface over a slice.
type queue[T any] struct {
	items []T
	less  func(a, b T) bool
}

func (q *queue[T]) Len() int           { return len(q.items) }
func (q *queue[T]) Less(i, j int) bool { return q.less(q.items[i], q.items[j]) }
func (q *queue[T]) Swap(i, j int)      { q.items[i], q.items[j] = q.items[j], q.items[i] }
func (q *queue[T]) Push(x any)         { q.items = append(q.items, x.(T)) }

func (q *queue[T]) Pop() any {
	x := q.items[len(q.items)-1]
	q.items = q.items[:len(q.items)-1]
	return x
}

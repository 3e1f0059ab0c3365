package scheduler

import (
	"fmt"
	"slices"
	"time"

	"missingos/srv/dc/work"
)

// This file says whom a reservation keeps off its nodes (docs/design/jobs.md#reservations). review.go makes and ends
// reservations.

// A reservation keeps capacity for a job that waits: for one task, or for all tasks of a gang.
type reservation struct {
	version *Version
	tasks   int
	bit     reservationSet // by its position in Cell.reservations

	sinceMs, untilMs int64

	// The owner's tasks up to this fencing token were placed before the reservation. earlier is what they use now,
	// and share what they used at the last review.
	fence          uint64
	earlier, share work.Amount

	site
}

// A site is where a reservation is, and what it waits for there.
type site struct {
	holds      []hold
	backfillMs int64           // the latest time limit of the tasks that it waits for
	awaited    map[string]*Job // the jobs of those tasks, by name
}

// A hold is the part of a reservation that is on one node.
type hold struct {
	of    *reservation
	node  *Node
	tasks int64
}

// A reservationSet has a bit for each of the cell's reservations, of which there are at most dc.MaxJobReservations.
type reservationSet uint64

// A fullClass is a class, together with the reservations that it must respect.
type fullClass struct {
	class string
	bound reservationSet
}

// Kept is the capacity of a node that reservations keep for waiting jobs. Running tasks may still use it.
func (n *Node) Kept() work.Amount { return n.kept(^reservationSet(0)) }

func (n *Node) kept(by reservationSet) (sum work.Amount) {
	for _, h := range n.holds {
		if by&h.of.bit != 0 {
			sum.Add(h.tasks, h.of.version.Need)
		}
	}
	return sum
}

func (n *Node) holders() (set reservationSet) {
	for _, h := range n.holds {
		set |= h.of.bit
	}
	return set
}

// needOn is what must be free on a node for one more task. A resource that the task does not use is left out, so that
// a job that waits for a GPU does not keep others from the rest of the node.
func (a *ask) needOn(n *Node) work.Amount {
	need := a.Need
	if a.bound == 0 || len(n.holds) == 0 {
		return need
	}
	for r, kept := range n.kept(a.bound) {
		if need[r] > 0 {
			need[r] += kept
		}
	}
	return need
}

// bound returns the reservations that the next task of v must respect, or all its tasks if it is a gang.
func (r *round) bound(v *Version) (set reservationSet) {
	j := v.Job
	if len(r.reservations) == 0 || j.Kind != work.Job_BATCH || v.Preemptible || j.PullFor != 0 {
		return 0
	}
	used := j.user.used
	if v.Together {
		used.Add(int64(j.Count), v.Need)
	} else {
		used.Add(1, v.Need)
	}
	share := used.Share(r.total)
	for _, x := range r.reservations {
		holder := x.version.Job
		switch {
		case holder == j:
			return set &^ r.met // and none that is younger than its own
		case x.version.Priority != v.Priority:
		case holder.user != j.user && share <= x.share.Share(r.total):
		case v.Time > 0 && r.now+(v.Time+v.Grace).Milliseconds() <= x.backfillMs:
		case x.awaitsParentOf(v):
		default:
			set |= x.bit
		}
	}
	return set &^ r.met
}

// awaitsParentOf tells whether the reservation waits for a job that has submitted v, and that may wait for v in turn.
func (x *reservation) awaitsParentOf(v *Version) bool {
	return slices.ContainsFunc(v.Record.Delegation.GetParents(), func(name string) bool {
		parent := x.awaited[name]
		return parent != nil && !parent.Ended()
	})
}

// reservation returns the job's own; nil if it has none.
func (j *Job) reservation() *reservation {
	if x := j.user.reservation; x != nil && x.version.Job == j {
		return x
	}
	return nil
}

// awaitReservations has a job that reservations have turned away evaluated again when the shares of users change.
func (w *Wait) awaitReservations(bound reservationSet) {
	if bound != 0 {
		w.Quota, w.Fleet = true, true
	}
}

// describe is the line of why for the job that has the reservation.
func (x *reservation) describe(nowMs int64) string {
	where := x.holds[0].node.Name
	if len(x.holds) > 1 {
		where = fmt.Sprintf("%d nodes", len(x.holds))
	}
	left := time.Duration(max(0, x.untilMs-nowMs)) * time.Millisecond
	return fmt.Sprintf("capacity is reserved for this job on %s, for up to %v more", where, left.Round(time.Second))
}

// holderFor names the job that has the reservation, as far as the owner of the job other may know it.
func (x *reservation) holderFor(other *Job) string {
	if j := x.version.Job; j.user != other.user {
		return fmt.Sprintf("a job of user %d", j.Owner.GetUid())
	}
	return x.version.Job.Name
}

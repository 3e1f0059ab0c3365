package scheduler

import (
	"fmt"

	"missingos/srv/dc/work"
)

// drainAll moves tasks of services off draining nodes. It comes last in a round: a task that serves is ended only for room that nobody else is about to take.
func (r *round) drainAll() {
	for _, d := range r.drains {
		if r.closed() {
			return
		}
		if r.drain(d); !r.closed() {
			r.Waits = append(r.Waits, d.wait)
		}
	}
}

func (j *Job) moving() bool { return j.Kind == work.Job_SERVICE && j.movers > 0 }

// keepPromises claims room for the tasks that are ending in order to run elsewhere.
func (r *round) keepPromises(d *demand) {
	asks := map[*Version]*ask{}
	for _, t := range d.job.Tasks {
		if !t.Active() || t.Cause != work.Task_MOVED || r.pinned(d.job, t) {
			continue
		}
		if g := r.sharedGroup(d.job.allocation(t)); g != nil {
			r.promiseSharers(d, d.job.allocation(t), g)
		} else {
			r.promise(d, asks, t)
		}
	}
}

// promise claims room for a task that is still on a node, and tells whether there was any.
func (r *round) promise(d *demand, asks map[*Version]*ask, t *work.Task) bool {
	v := d.job.Versions[t.Version]
	if asks[v] == nil {
		asks[v] = &ask{Version: v, tasks: []uint32{t.Index}}
		r.prepare(asks[v])
	}
	r.packer.begin(r, asks[v], 1)
	n := r.packer.next()
	if n == nil {
		d.wait.Room = append(d.wait.Room, v)
		return false
	}
	r.reserve(asks[v], n)
	r.taken[len(r.taken)-1].moves = true
	d.job.user.used.Add(-1, v.Need)
	d.wait.Claims = append(d.wait.Claims, Claim{t.Index, n.Id})
	note(&r.Held, n.Id)
	return true
}

// drain moves as many tasks as the service can do without; of a gang all or none.
func (r *round) drain(d *demand) {
	if d.job.user.overQuota() {
		d.wait.Quota, d.notes = true, append(d.notes, "tasks stay on their draining nodes: their owner is over the quota, and could not start them again")
		return
	}
	asks, taken, evictions, claims := map[*Version]*ask{}, len(r.taken), len(r.Plan.Evictions), d.wait.Claims
	undo := func() {
		r.giveBack(taken)
		r.pardon(evictions)
		d.wait.Claims = claims
	}
	d.wait.Disks = d.wait.Disks || d.job.disks != nil
	for _, t := range d.draining {
		g := r.sharedGroup(d.job.allocation(t))
		switch v := d.job.Versions[t.Version]; {
		case !r.stays(t):
		case g != nil && (v.Together || !r.closed()):
			why := r.drainSharers(d, d.job.allocation(t), g)
			if why == "" {
				continue
			}
			d.notes = append(d.notes, fmt.Sprintf("task %d stays on its draining node: %s", t.Index, why))
			if v.Together {
				undo()
				return
			}
		case !v.Together && (d.budget <= 0 && t.ReadyMs != 0 || r.closed()):
			d.notes = append(d.notes, fmt.Sprintf("task %d stays on its draining node until the others are ready (update.parallel)", t.Index))
		case r.promise(d, asks, t):
			d.budget -= int(min(t.ReadyMs, 1))
			r.evict(d.job, t, work.Task_MOVED, drained)
		default:
			d.notes = append(d.notes, fmt.Sprintf("task %d stays on its draining node: %s", t.Index, r.lack(asks[v])))
			if v.Together {
				undo()
			}
			return
		}
	}
}

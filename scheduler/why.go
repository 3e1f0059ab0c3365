package scheduler

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const (
	maxWhyLines = 100
	maxRanges   = 20
)

// Why tells, a line a reason, what keeps a job from being as desired. Tasks that wait for the same share a line.
func Why(c *Cell, j *Job, nowMs int64) (lines []string) {
	for _, d := range j.Awaits {
		lines = append(lines, fmt.Sprintf("the job waits until %s has %s", d.Name, work.Word(d.On)))
	}
	if j.Freeze != nil {
		lines = append(lines, "the job is frozen: see /dc/debug/"+j.Name+"/status, or write thaw to ctl")
	} else if j.Paused {
		lines = append(lines, "the job is paused: write thaw to ctl")
	}
	if j.Held != "" {
		lines = append(lines, "no task starts while its user may not submit the job: "+j.Held)
	}
	if p := c.jobs[j.Pull]; p != nil {
		lines = append(lines, whyPull(c, j, p, nowMs))
	}
	if j.Cleaning() {
		lines = append(lines, "the job ends when its scratch files in /dc/data have been removed")
	}
	if err := j.unreadable(); err != nil {
		lines = append(lines, "the leader cannot read the spec: "+err.Error())
	}
	r := newRound(c, nowMs)
	d := r.reconcile(j)
	r.served(d)
	r.drainAll()
	r.giveBack(0)
	lines = append(lines, r.explain(d)...)
	if x := j.reservation(); x != nil {
		lines = append(lines, x.describe(nowMs))
	}
	for _, index := range d.delayed[:min(len(d.delayed), maxWhyLines)] {
		t := j.Tasks[index]
		lines = append(lines, fmt.Sprintf("task %d: runs again in %v; attempt %d: %s", index, time.Duration(t.NotBeforeMs-nowMs)*time.Millisecond, t.Attempt, t.Reason))
	}
	return lines[:min(len(lines), maxWhyLines)]
}

// whyPull describes the job p, which pulls an image for j.
func whyPull(c *Cell, j, p *Job, nowMs int64) string {
	who := "the update"
	if j.latest().Record.Pull != nil {
		who = "the job"
	}
	if t := p.task(0); t.Active() {
		return fmt.Sprintf("%s waits for %s, which %s has been pulling for %v", who, j.Pulling, c.byID[t.Node].Name,
			(time.Duration(nowMs-t.PlacedMs) * time.Millisecond).Round(time.Second))
	}
	why := strings.TrimPrefix(strings.Join(Why(c, p, nowMs), "; "), "task 0: ")
	return fmt.Sprintf("%s waits for %s, whose pull has no node: %s", who, j.Pulling, why)
}

func (r *round) explain(d *demand) (lines []string) {
	j := d.job
	if d.wait.Fleet && len(d.indexes) == 0 {
		lines = append(lines, "no node is eligible: "+r.lack(&ask{Version: j.latest()}))
	}
	for _, a := range d.asks {
		var why string
		switch allowed, by := a.allowance(); {
		case d.slots <= 0:
			why = fmt.Sprintf("no more than %d run at once (parallel)", j.latest().Parallel)
		case allowed == 0 || a.Together && allowed < len(a.tasks):
			used, _ := a.charged()
			why = fmt.Sprintf("over the quota of user %d, who has %s %s of %s in use", j.Owner.GetUid(), by, by.Format(used[by]), by.Format(j.user.quota[by]))
		default:
			lines = append(lines, r.explainDisks(a)...)
			if lines = append(lines, r.explainPinned(a)...); len(a.tasks) == 0 {
				continue
			}
			why = r.lack(a)
		}
		lines = append(lines, ranges(a.tasks)+": "+why)
	}
	return append(lines, d.notes...)
}

// lack counts the nodes by the first reason for which they do not take a task.
func (r *round) lack(a *ask) string {
	r.prepare(a)
	var parts []string
	say := func(n int, format string, args ...any) {
		if n > 0 {
			parts = append(parts, fmt.Sprintf("%d ", n)+fmt.Sprintf(format, args...))
		}
	}
	left := slices.Clone(r.open)
	left.and(r.awake)
	present := r.presentNodes()
	say(present-left.count(), "down or draining")
	for _, x := range a.requires {
		before, failing := left.count(), slices.Clone(left)
		left.and(r.matching(x))
		if x == (jobspec.Constraint{Label: jobspec.DisksLabel, Op: "==", Value: "true"}) {
			say(before-left.count(), "that cannot have disks (no root, loop device or mkfs.ext4; see `dcctl doctor`)")
			continue
		}
		if x == (jobspec.Constraint{Label: jobspec.NestedLabel, Op: "==", Value: "true"}) {
			failing.and(r.matching(jobspec.Constraint{Label: x.Label, Op: "==", Value: "false"}))
			say(before-left.count()-failing.count(), "that do not run with `dcd run --nested-containers`")
			say(failing.count(), "whose nested containers do not work (see `dcctl doctor`)")
			continue
		}
		if x.Label == jobspec.HostOnlyLabel {
			say(before-left.count(), "whose sandboxes do not work (see `dcctl doctor`)")
			continue
		}
		if x == (jobspec.Constraint{Label: jobspec.BuildahLabel, Op: "==", Value: "true"}) {
			say(before-left.count(), "that lack dc-build or runc, or whose builds do not work (see `dcctl doctor`)")
			continue
		}
		if name, ok := strings.CutPrefix(x.Label, jobspec.DeviceLabel("")); ok && x.Value == "" {
			say(before-left.count(), "without the device %s", name)
			continue
		}
		say(before-left.count(), "without %s", x)
	}
	if before := left.count(); a.untrusted {
		r.keepWorkers(left)
		say(before-left.count(), "that are full members (a worker had held the disk of its snapshot)")
	}
	if before := left.count(); r.keepsOffMembers(a.Version) {
		r.keepWorkers(left)
		say(before-left.count(), "kept free of users' tasks (workers-only in /dc/jobs/.dc/ctl)")
	}
	c := r.census(a, left)
	say(c.served, "with a task of this job")
	say(c.gpu, "with %s in use", strings.Join(a.namedGPUs, " or "))
	say(c.port, "with a port of %v in use", a.static)
	say(c.crowded, "that offer no capacity, or are at their limit of SSH sessions")
	for res := range work.Resources {
		say(c.short[res], "short of %s (%s needed, at most %s free)", res, res.Format(a.Need[res]), res.Format(c.most[res]))
	}
	for at, x := range r.reservations {
		say(c.reserved[at], "reserved for %s", x.holderFor(a.Job))
	}
	say(c.fit, "with room for %d in all", c.tasks)
	text := fmt.Sprintf("of %d nodes, %s", present, strings.Join(parts, ", "))
	switch {
	case present == 0:
		return "no node takes tasks"
	case a.Together && c.tasks < int64(len(a.tasks)):
		text += fmt.Sprintf("; all %d must start together", len(a.tasks))
	case c.fit > 0:
		text += "; others come first, or it is being placed"
	}
	if c.ending > 0 {
		text += fmt.Sprintf("; on %d there is room when the tasks have ended that were told to", c.ending)
	}
	return text
}

type census struct {
	served, port, crowded, fit, ending int
	gpu                                int
	short                              [work.Resources]int
	reserved                           [dc.MaxJobReservations]int // by the oldest reservation that is in the way
	most                               work.Amount
	tasks                              int64
}

func (r *round) census(a *ask, nodes bitmap) (c census) {
	for at := range nodes.from(0) {
		n, free := r.nodes[at], r.rooms[at].free
		if a.Preemptible {
			free = r.spare(n)
		}
		switch need := a.needOn(n); {
		case a.Distinct && a.own[at] > 0, a.Job.Kind.PerNode() && !a.has(uint32(n.Id)):
			c.served++
		case n.gpuTaken(a.Version):
			c.gpu++
		case !r.admits(a, at):
			c.port++
		case a.unreserved() && n.takesUnreserved(a.Version):
			c.fit, c.tasks = c.fit+1, c.tasks+1
		case a.unreserved():
			c.crowded++
		case free.Covers(&need):
			free.Add(-1, n.kept(a.bound))
			c.fit, c.tasks = c.fit+1, c.tasks+a.times(&free)
		case free.Covers(&a.Need):
			c.reserved[bits.TrailingZeros64(uint64(n.holders()&a.bound))]++
		default:
			res := work.CPU
			for free[res] >= a.Need[res] {
				res++
			}
			c.short[res], c.most[res] = c.short[res]+1, max(c.most[res], free[res])
			if r.bands[leaving] == 0 || a.Preemptible {
				continue
			}
			if soon := r.without(n, 0); soon.Covers(&need) {
				c.ending++
			}
		}
	}
	return c
}

func (a *ask) has(index uint32) bool {
	_, found := slices.BinarySearch(a.tasks, index)
	return found
}

// times is how many tasks fit on a node on which one does.
func (v *Version) times(free *work.Amount) int64 {
	if v.Distinct || len(v.static) > 0 || v.Kind.PerNode() {
		return 1
	}
	n := free[work.Slots]
	for r, need := range v.Need {
		if need > 0 {
			n = min(n, free[r]/need)
		}
	}
	return n
}

// ranges writes ascending indexes as "tasks 0-3,7".
func ranges(tasks []uint32) string {
	if len(tasks) == 1 {
		return fmt.Sprintf("task %d", tasks[0])
	}
	var parts []string
	for len(tasks) > 0 && len(parts) < maxRanges {
		n := 1
		for n < len(tasks) && tasks[n] == tasks[n-1]+1 {
			n++
		}
		if parts = append(parts, fmt.Sprint(tasks[0])); n > 1 {
			parts[len(parts)-1] += fmt.Sprintf("-%d", tasks[n-1])
		}
		tasks = tasks[n:]
	}
	if len(tasks) > 0 {
		return fmt.Sprintf("tasks %s and %d more", strings.Join(parts, ","), len(tasks))
	}
	return "tasks " + strings.Join(parts, ",")
}

// Rehearse tells in lines where the tasks of a new job would be placed now, whom they would preempt, and why the others would wait.
func Rehearse(c *Cell, owner *work.Owner, spec *work.Version, nowMs int64) (lines []string) {
	j := &Job{Job: &work.Job{Owner: owner, Version: 1, Effective: 1, Stable: 1}, user: c.user(owner.Uid)}
	v := newVersion(j, &work.Version{
		Number: 1, Spec: spec.Spec, Near: spec.Near, Sbatch: spec.Sbatch, ByRoot: spec.ByRoot, Unreserved: spec.Unreserved,
	})
	j.Versions, j.Name, j.Count = map[uint32]*Version{1: v}, v.Name, uint32(v.Count)
	if v.Kind != work.Job_CRON {
		j.Kind = v.Kind
	}
	c.disks.indexJob(j, spec.Delegation)
	defer c.disks.dropJob(j)
	r := newRound(c, nowMs)
	defer r.giveBack(0)
	d := r.reconcile(j)
	for len(d.asks) > 0 {
		r.serve(d, dc.MaxPlanSteps)
	}
	placed := map[uint32]bool{}
	for _, p := range r.Plan.Placements {
		for i, index := range p.Tasks {
			if placed[index] = true; len(lines) < dc.MaxPlanSteps {
				lines = append(lines, fmt.Sprintf("task %d on %s", index, c.byID[p.Nodes[i]].Name))
			}
		}
	}
	if more := len(placed) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	for _, e := range r.Plan.Evictions[:min(len(r.Plan.Evictions), dc.MaxPlanSteps)] {
		victim := c.jobs[e.Job]
		lines = append(lines, fmt.Sprintf("preempts task %d of %s on %s", e.Task, victim.Name, c.byID[victim.Tasks[e.Task].Node].Name))
	}
	rest := slices.DeleteFunc(slices.Clone(d.indexes), func(index uint32) bool { return placed[index] })
	if n := len(r.taken) - len(placed); n > 0 {
		lines, rest = append(lines, ranges(rest[:n])+": when others have made room"), rest[n:]
	}
	if len(rest) > 0 {
		d.asks = []*ask{{Version: v, tasks: rest}}
	}
	return append(lines, r.explain(d)...)
}

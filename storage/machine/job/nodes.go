package job

import (
	"cmp"
	"fmt"

	"missingos/srv/dc/work"
	"missingos/storage/machine/internal/codec"
)

const (
	maxDelayMs  = 60_000 // up to which the delay after a failure doubles
	lostDelayMs = 1000   // between two attempts of which the first was lost
)

// register records what a node offers. Its epoch, and so its tasks, stay if its lease has not ended and it has not booted since.
func (s *step) register(n *work.Node) {
	before := cmp.Or(Node(s, n.Id), &work.Node{})
	if before.Live && before.Boot == n.Boot && n.SaidNs < before.SaidNs {
		s.result.Number = before.Epoch
		return
	}
	n.Live, n.Epoch, n.LostThrough = true, before.Epoch, before.LostThrough
	if !before.Live || before.Boot != n.Boot {
		n.Epoch, n.LostThrough = n.Epoch+1, s.state.LastFence
	}
	room := s.room(n.Id)
	for _, pool := range []*[]int64{&room.Free, &room.Lendable} {
		a := work.AmountOf(*pool)
		a.Add(1, work.AmountOf(n.Capacity))
		a.Add(-1, work.AmountOf(before.Capacity))
		*pool = a.Slice()
	}
	s.putNode(n)
	s.result.Number = n.Epoch
}

// expire ends leases. Plans take the tasks off afterwards.
func (s *step) expire(nodes []*work.Node) {
	for _, gone := range nodes {
		if n := Node(s, gone.Id); n.GetLive() && n.Epoch == gone.Epoch && (gone.SaidNs == 0 || gone.SaidNs >= n.SaidNs) {
			n.Live, n.LostThrough = false, s.state.LastFence
			s.putNode(n)
		}
	}
}

// forgetNodes deletes the records of removed nodes. The leader has seen to it that no live job or local volume needs
// them, and nothing is placed on a node without a lease.
func (s *step) forgetNodes(nodes []*work.Node) {
	for _, gone := range nodes {
		if !Node(s, gone.Id).GetLive() {
			s.Delete(key(rowNode, gone.Id))
			s.Delete(key(rowRoom, gone.Id))
		}
	}
}

func (s *step) putNode(n *work.Node) {
	room := s.room(n.Id)
	room.Open, room.LostThrough = n.Live && !n.Draining, n.LostThrough
	s.Set(key(rowNode, n.Id), codec.Encode(n))
	s.change.Nodes = append(s.change.Nodes, n)
}

// report takes what nodes say. What one says of an attempt that is not on it is passed over.
func (s *step) report(outcomes []*work.Outcome) {
	for _, o := range outcomes {
		switch j, t := s.allocation(o.Job, o.Task, o.Fence); {
		case t == nil || t.Node != o.Node:
		case o.What == work.Outcome_RUNNING:
			j.runs(t, o)
		default:
			j.leave(t, o)
		}
	}
}

func (j *openJob) runs(t *work.Task, o *work.Outcome) {
	if t.State == work.Task_PLACED {
		t.State, t.Pid, t.Ports, t.StartedMs = work.Task_RUNNING, o.Pid, o.Ports, j.s.Clock()
		j.Running++
		j.tellOf(t, "started", "")
	}
	if len(o.Ports) > 0 { // they change only for the exposed ports of an image, with format 0.13
		t.Ports = o.Ports
	}
	if len(o.Gpus) > 0 {
		t.Gpus = o.Gpus
	}
	j.notePrograms(t, o)
	if j.noteOutOfMemory(t, o); t.Cause == work.Task_NONE {
		t.Reason = o.Reason
	}
	switch {
	case o.Ready && t.ReadyMs == 0:
		t.ReadyMs = j.s.Clock()
		j.Ready++
		j.tellOf(t, "healthy", "")
	case !o.Ready && t.ReadyMs != 0:
		if now := j.s.Clock(); now-t.ReadyMs >= j.shape(j.Version).HealthyMs {
			t.HealthyUntilMs = now
		}
		t.ReadyMs = 0
		j.Ready--
		j.tellOf(t, "unhealthy", o.Reason)
	}
	j.put(t)
}

// noteOutOfMemory records the first OOM kill of an attempt.
func (j *openJob) noteOutOfMemory(t *work.Task, o *work.Outcome) {
	if o.OutOfMemory && !t.OutOfMemory {
		t.OutOfMemory = true
		j.OutOfMemory++
		j.tellOf(t, "oom", "a process was killed because the task "+work.RanOutOfMemory)
	}
}

// leave takes an attempt that is over off its node.
func (j *openJob) leave(t *work.Task, o *work.Outcome) {
	j.noteOutOfMemory(t, o)
	reserve(j.s.room(t.Node), j.shape(t.Version), -1)
	if j.Placed[t.Version]--; j.Placed[t.Version] == 0 {
		delete(j.Placed, t.Version)
	}
	if t.State == work.Task_RUNNING {
		j.Running--
	}
	if t.ReadyMs != 0 {
		j.Ready--
	}
	if o.What != work.Outcome_STOPPED || t.Cause == work.Task_NONE {
		t.Reason = o.Reason
	}
	t.State, t.EndedMs, t.Exit, t.Sealed = work.Task_PENDING, j.s.Clock(), o.Exit, o.Sealed
	t.Pid, t.ReadyMs, t.Ports, t.TimedOut, t.Consumed = 0, 0, nil, o.TimedOut, o.Consumed
	t.Gpus, t.Programs = nil, endedPrograms(t, o)
	switch {
	case o.What == work.Outcome_LOST:
		j.tellOf(t, "lost", t.Reason)
	case t.Reason == "":
		j.tellOf(t, "exited", fmt.Sprintf("exit %d", t.Exit))
	default:
		j.tellOf(t, "exited", fmt.Sprintf("exit %d: %s", t.Exit, t.Reason))
	}
	j.put(t)
	if j.Stages != nil {
		j.judgeStaged(t, o)
	} else {
		j.judge(t, o.What)
	}
	j.settle()
}

// judge decides what becomes of a task whose attempt is over. Unless something is said here, it runs again at once.
func (j *openJob) judge(t *work.Task, what work.Outcome_What) {
	shape, endless := j.shape(t.Version), j.Kind.Endless()
	switch {
	case !endless && t.Version != j.Effective:
	case !endless && what == work.Outcome_SUCCEEDED:
		t.State = work.Task_SUCCEEDED
		j.Succeeded++
	case !endless && t.Cause == work.Task_CANCELLED:
		t.State = work.Task_STOPPED
		j.Stopped++
	case j.endsInsteadOfRequeue(t, shape, what):
		if what == work.Outcome_LOST {
			t.Cause = work.Task_LOST
		}
		j.fail(t, shape)
	case what == work.Outcome_STOPPED || j.Phase == work.Job_STOPPING:
	case what == work.Outcome_LOST && j.Kind != work.Job_EACH:
		t.Cause, t.NotBeforeMs = work.Task_LOST, t.PlacedMs+lostDelayMs
	case what == work.Outcome_FAILED && (t.Cause != work.Task_NONE || shape.Together && j.brokenUp()):
	case j.finishes(t, shape, what):
		j.finish(t, what)
	case endless || t.Failures < shape.Retries && what != work.Outcome_LOST:
		j.backOff(t, shape)
	default:
		j.fail(t, shape)
	}
}

func (j *openJob) fail(t *work.Task, shape *work.Shape) {
	t.State = work.Task_FAILED
	t.Failures++
	if j.Failed++; shape.Together {
		j.stop(false, fmt.Sprintf("task %d has failed, and the tasks run together", t.Index))
	}
}

// brokenUp tells whether a gang had lost a task before the one that has just ended, which may have failed for want of it.
func (j *openJob) brokenUp() bool {
	if j.Pending() > 1 {
		return true
	}
	for index := range j.Count {
		if t := j.task(index); t.Active() && !t.Staying() {
			return true
		}
	}
	return false
}

func (j *openJob) backOff(t *work.Task, shape *work.Shape) {
	now := j.s.Clock()
	if j.Kind.Endless() && now-t.FailingMs > shape.WithinMs {
		t.Failures, t.FailingMs = 0, now
	}
	delay := max(shape.DelayMs, min(shape.DelayMs<<min(t.Failures, 16), maxDelayMs))
	t.Failures++
	t.Cause, t.NotBeforeMs = work.Task_CRASHED, now+delay
	j.tellOf(t, "retried", fmt.Sprintf("failure %d, again in %d ms", t.Failures, delay))
}

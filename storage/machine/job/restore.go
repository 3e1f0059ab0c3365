package job

import (
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/edit"
)

// RestoreReason is the reason of the jobs that [Restore] has stopped.
const RestoreReason = "restored from a backup"

// Restore prepares the state of a backup for a new cluster. It stops all jobs and ends the leases of all nodes. Later
// fencing tokens are above floor. It returns the names of the jobs that it stopped.
func Restore(e *edit.Editor, floor uint64) (stopped []string) {
	do := func(change func(s *step)) {
		e.Do(func(tx storage.Tx) {
			s := newStep(tx)
			change(s)
			s.write()
		})
	}
	var live []*work.Job
	var nodes []*work.Node
	do(func(s *step) {
		s.begin()
		s.state.LastFence = max(s.state.LastFence, floor)
		for j := range LiveJobs(s) {
			live = append(live, &work.Job{Id: j.Id, Phase: j.Phase, Interrupted: interruptionOf(s, j)})
		}
		for _, v := range s.Scan(under(key(rowNode))) {
			nodes = append(nodes, decode[work.Node](v))
		}
	})
	for _, was := range live { // first, or the end of one job would release or stop those that wait for it
		do(func(s *step) { s.job(was.Id).Awaits = nil })
	}
	for _, was := range live {
		do(func(s *step) {
			j := s.job(was.Id)
			if j.stopWithoutNodes(); was.Phase != work.Job_STOPPING {
				j.Interrupted = was.Interrupted
			}
			if was.Phase != work.Job_STOPPING && ByName(s, j.Name).GetId() == j.Id {
				// It does not expire as other ended jobs do: its spec is needed until somebody starts it.
				s.Delete(key(rowEnded, uint64(j.EndedMs), j.Id))
				stopped = append(stopped, j.Name)
			}
		})
	}
	do(func(s *step) { s.expire(nodes) })
	return stopped
}

func interruptionOf(r storage.Reader, j *work.Job) *work.Interrupted {
	was := &work.Interrupted{Paused: j.Paused && j.Freeze == nil, Reason: j.Reason}
	for _, d := range j.Awaits {
		if d.Name != j.Name { // after a chown it waits for its own earlier run, which the restore ends
			was.Awaits = append(was.Awaits, d)
		}
	}
	if _, deferred := r.Get(key(rowDeferred, j.Id)); deferred {
		was.Reason = droppedUpdate
	}
	return was
}

// stopWithoutNodes ends a job whose nodes will never report. The output of its running tasks was only on those nodes,
// and is recorded as empty so that readers do not ask them.
func (j *openJob) stopWithoutNodes() {
	j.stop(false, RestoreReason)
	for _, page := range keysUnder(j.s, key(rowPage, j.Id)) {
		for _, t := range load[work.Tasks](j.s, page).Tasks {
			if t.Active() {
				j.leave(j.task(t.Index), &work.Outcome{
					What: work.Outcome_STOPPED, Exit: -1, Reason: RestoreReason, Sealed: &work.Sealed{},
				})
			}
		}
	}
}

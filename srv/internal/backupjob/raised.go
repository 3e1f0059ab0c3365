package backupjob

import (
	"math"
	"slices"
	"time"

	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// This file keeps an alert until a backup has succeeded. Its cause would end with a start of the job, a new schedule
// or a run that finds a node, so the leader records it in the settings of jobs.

// Raised returns the alerts to record at a time, and when that changes next if the state does not. cluster is the id
// of this cluster, or "" if it is unknown. removed has the names of the nodes that have left it.
func Raised(
	r storage.Reader, cluster string, removed map[string]bool, nowMs int64,
) (_ *work.BackupAlerts, nextMs int64) {
	j, s := read(r)
	causes := causesOf(r, j, s)
	if s == nil && causes == nil { // the schedule was turned off
		return &work.BackupAlerts{}, math.MaxInt64
	}
	isRemoved := func(name string) bool { return removed[name] }
	if s != nil && (cluster != "" && s.Cluster != cluster || s.hasNoNode(isRemoved)) { // no run can succeed
		causes = append(causes, job.Problem{Name: Missed, UntilMs: math.MaxInt64})
	}
	raised, nextMs := stillRaised(r), math.MaxInt64
	for _, p := range causes {
		since := map[string]*int64{Failed: &raised.FailedMs, Missed: &raised.MissedMs}[p.Name]
		if !p.Holds(nowMs) {
			nextMs = min(nextMs, p.FromMs)
		} else if *since == 0 {
			*since = nowMs
		}
	}
	return raised, nextMs
}

// hasNoNode tells whether all nodes that found the schedule's directory have left the cluster.
func (s *schedule) hasNoNode(isRemoved func(name string) bool) bool {
	return len(s.Nodes) > 0 && !slices.ContainsFunc(s.Nodes, func(name string) bool { return !isRemoved(name) })
}

// stillRaised returns the recorded alerts that no backup has ended.
func stillRaised(r storage.Reader) *work.BackupAlerts {
	recorded := job.Settings(r).BackupAlerts
	if recorded.GetFailedMs()+recorded.GetMissedMs() == 0 {
		return &work.BackupAlerts{}
	}
	return unanswered(recorded, lastSuccess(r))
}

// unanswered drops the alerts that were raised before the end of a run, which may be nil.
func unanswered(recorded *work.BackupAlerts, success *work.Job) *work.BackupAlerts {
	keep := func(sinceMs int64) int64 {
		if sinceMs <= success.GetEndedMs() {
			return 0
		}
		return sinceMs
	}
	return &work.BackupAlerts{FailedMs: keep(recorded.GetFailedMs()), MissedMs: keep(recorded.GetMissedMs())}
}

// lastSuccess returns the latest run that has made a backup, or nil. Other jobs may have had the name.
func lastSuccess(r storage.Reader) *work.Job {
	for _, run := range slices.Backward(job.Runs(r, Name)) {
		asParent := &work.Job{Kind: work.Job_CRON, Owner: run.Owner}
		if run.Phase == work.Job_SUCCEEDED && scheduleOf(asParent, job.Spec(r, run.Id, run.Version)) != nil {
			return run
		}
	}
	return nil
}

// withRaised adds the recorded alerts for as long as they have no cause of their own.
func withRaised(causes []job.Problem, raised *work.BackupAlerts) []job.Problem {
	add := func(name string, sinceMs int64, what string) {
		p := job.Problem{Name: name, UntilMs: math.MaxInt64}
		if at := slices.IndexFunc(causes, func(p job.Problem) bool { return p.Name == name }); at >= 0 {
			p.UntilMs = causes[at].FromMs
		}
		if sinceMs != 0 && p.UntilMs > 0 {
			p.Detail = "no scheduled backup has succeeded since " + what + " at " +
				time.UnixMilli(sinceMs).UTC().Format(time.RFC3339)
			causes = append(causes, p)
		}
	}
	add(Failed, raised.FailedMs, "a failure was noticed")
	add(Missed, raised.MissedMs, "they were found to be late, stopped or unable to run")
	return causes
}

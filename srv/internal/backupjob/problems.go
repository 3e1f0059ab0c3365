package backupjob

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// The names of the problems, which are also those of their alerts.
const (
	Failed = "backup-failed"
	Missed = "backup-missed"
)

const jobIsGone = "no backups are made, because their job was removed or replaced; " +
	"run `dcctl backup schedule` with a destination, or with --off"

// A backup may be late by its interval, within these bounds.
const (
	minGrace = 30 * time.Second
	maxGrace = 15 * time.Minute
)

// Problems reads from the state of the jobs group what is wrong with the schedule, now or later unless that state
// changes. All users can read alerts, so they do not name the destination.
func Problems(r storage.Reader) (_ []job.Problem, scheduled bool) {
	j, s := read(r)
	causes := causesOf(r, j, s)
	if causes == nil {
		return nil, false
	}
	return withRaised(causes, stillRaised(r)), s != nil
}

// causesOf is nil only if no backups are expected.
func causesOf(r storage.Reader, j *work.Job, s *schedule) []job.Problem {
	if s != nil {
		return s.problems(j, job.Runs(r, Name))
	} else if job.Settings(r).GetExpectsBackups() {
		return []job.Problem{{Name: Missed, Detail: jobIsGone, UntilMs: math.MaxInt64}}
	}
	return nil
}

// Kept returns the ids of the schedule's job, its latest run and its latest success. If they expired as other ended
// jobs do, alerts would end although no backup has been made, or return although one has.
func Kept(r storage.Reader) []uint64 {
	if j, s := read(r); s != nil {
		return []uint64{j.Id, j.Child, lastSuccess(r).GetId()}
	}
	return nil
}

func read(r storage.Reader) (*work.Job, *schedule) {
	j := job.ByName(r, Name)
	if j == nil {
		return nil, nil
	}
	return j, scheduleOf(j, job.Spec(r, j.Id, j.Version))
}

func (s *schedule) problems(j *work.Job, runs []*work.Job) (problems []job.Problem) {
	add := func(name string, fromMs int64, format string, args ...any) {
		detail := fmt.Sprintf(format, args...)
		problems = append(problems, job.Problem{Name: name, Detail: detail, FromMs: fromMs, UntilMs: math.MaxInt64})
	}
	date := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
	if j.Phase != work.Job_RUNNING {
		add(Missed, 0, "no backups are made, because their job is stopped (%s)", cmp.Or(j.Reason, "on request"))
		return problems
	}
	last, current := latestRuns(j, runs)
	if last != nil && last.Phase != work.Job_SUCCEEDED {
		add(Failed, 0, "the scheduled backup of %s has %s", date(last.SubmittedMs), work.Word(last.Phase))
	}
	every := time.Duration(s.EverySeconds) * time.Second
	graceMs := min(max(every, minGrace), maxGrace).Milliseconds()
	switch {
	case current == nil:
		add(Missed, s.nextMs(j)+graceMs, "the scheduled backup of %s has not started", date(s.nextMs(j)))
	case len(current.Placed) == 0:
		add(Missed, current.SubmittedMs+graceMs, "the scheduled backup of %s is waiting for a node",
			date(current.SubmittedMs))
	default:
		add(Missed, current.SubmittedMs+every.Milliseconds()+graceMs,
			"the scheduled backup of %s is still running, so the next one has not started", date(current.SubmittedMs))
	}
	return problems
}

// latestRuns finds the last run of j that has ended, and the one that has not. Either may be nil.
func latestRuns(j *work.Job, runs []*work.Job) (last, current *work.Job) {
	for _, run := range runs {
		switch {
		case run.Id <= j.Id: // j itself, or of an earlier job with its name
		case !run.Ended():
			current = run
		case run.Phase == work.Job_STOPPED && run.SubmittedMs <= j.UpdatedMs: // a new schedule has replaced it
		default:
			last = run
		}
	}
	return last, current
}

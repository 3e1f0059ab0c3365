package job

import (
	"fmt"
	"math"
	"slices"

	"missingos/srv/dc/work"
	"missingos/storage"
)

// The names of problems, which are also those of their alerts.
const (
	RestartLoop = "restart-loop"
	NotReady    = "not-ready"
	RunsFailing = "runs-failing"
)

const (
	// A task is in a restart loop after loopFailures failures within restart.within, or else within loopSpanMs, which
	// allows for the longest delay between attempts.
	loopFailures = 3
	loopSpanMs   = 4 * maxDelayMs
	// minCalmMs is how long it must then run to be out of the loop.
	minCalmMs = 60_000
	// readyWithinMs is how long a task of a service may be not ready.
	readyWithinMs = 60_000
)

// A Problem is something that is wrong with a job for a period, unless the job changes before.
type Problem struct {
	Name, Detail    string
	FromMs, UntilMs int64
}

// Holds tells whether the problem exists at a time.
func (p Problem) Holds(nowMs int64) bool { return p.FromMs <= nowMs && nowMs < p.UntilMs }

// Health judges a job. It returns nil if there is nothing to say.
func Health(r storage.Reader, j *work.Job, nowMs int64) *work.Health {
	problems, failures := Problems(r, j, nowMs)
	if i := slices.IndexFunc(problems, func(p Problem) bool { return p.Holds(nowMs) }); i >= 0 {
		return &work.Health{Failures: failures, Problem: problems[i].Name, Detail: problems[i].Detail}
	}
	if failures > 0 {
		return &work.Health{Failures: failures}
	}
	return nil
}

// Problems returns what is wrong with a live service or cron job now or later, the worst first, and its recent
// failures. They follow from its tasks, events and runs, so a new leader and an older release's records give the same.
func Problems(r storage.Reader, j *work.Job, nowMs int64) (problems []Problem, failures uint32) {
	switch {
	case j.Phase != work.Job_RUNNING || j.Paused || j.Pull != 0 && j.Top == 0:
		return nil, 0
	case j.Kind == work.Job_CRON:
		return failedRuns(r, j)
	case !j.Kind.Endless():
		return nil, 0
	}
	shape := load[work.Shape](r, key(rowShape, j.Id, uint64(j.Version)))
	withinMs, restartMs := shape.GetWithinMs(), shape.GetDelayMs()+loopSpanMs
	var unready *Problem
	crashed := map[uint32]*crashes{}
	var order []*crashes
	for _, t := range Tasks(r, j, 0, math.MaxInt) {
		if j.Kind.PerNode() && !t.Active() && (t.Cause != work.Task_CRASHED || nowMs > t.NotBeforeMs+minCalmMs) {
			continue // its node is gone, or no longer eligible
		}
		recovered := t.State == work.Task_RUNNING && nowMs-t.StartedMs > max(withinMs, minCalmMs)
		// Failures pass to each new attempt, also after a drain. The last was within restart.within of the first.
		old := t.Cause != work.Task_CRASHED && nowMs > t.FailingMs+withinMs+restartMs+max(withinMs, minCalmMs)
		if t.Failures > 0 && !recovered && !old {
			c := &crashes{task: t}
			crashed[t.Index], order, failures = c, append(order, c), failures+t.Failures
		}
		if p := notReady(j, t); p != nil && (unready == nil || p.FromMs < unready.FromMs) {
			unready = p
		}
	}
	readCrashes(r, j, crashed)
	var loop *Problem
	for _, c := range order {
		if p := c.loop(withinMs, restartMs); p != nil && (loop == nil || p.UntilMs > loop.UntilMs) {
			loop = p
		}
	}
	for _, p := range []*Problem{loop, unready} {
		if p != nil {
			problems = append(problems, *p)
		}
	}
	return problems, failures
}

func failedRuns(r storage.Reader, j *work.Job) (problems []Problem, failures uint32) {
	var latest uint32
	for _, run := range slices.Backward(Runs(r, j.Name)) {
		if run.Id <= j.Id || run.Phase == work.Job_SUCCEEDED { // earlier ids are of other jobs with this name
			break
		}
		if run.Phase == work.Job_FAILED {
			latest, failures = max(latest, run.Run), failures+1
		}
	}
	if failures == 0 {
		return nil, 0
	}
	detail := fmt.Sprintf("run %d of the job has failed", latest)
	if failures > 1 {
		detail = fmt.Sprintf("the last %d runs of the job have failed, up to run %d", failures, latest)
	}
	return []Problem{{Name: RunsFailing, Detail: detail, UntilMs: math.MaxInt64}}, failures
}

func notReady(j *work.Job, t *work.Task) *Problem {
	what, sinceMs := "has not been ready", max(t.PlacedMs, t.HealthyUntilMs)
	switch {
	case t.Staying() && t.ReadyMs == 0:
	case t.State == work.Task_PENDING && !j.Kind.PerNode():
		what, sinceMs = "has been waiting for a node", max(t.EndedMs, t.NotBeforeMs, j.UpdatedMs, j.FiredMs)
	default:
		return nil
	}
	return &Problem{
		Name: NotReady, Detail: fmt.Sprintf("task %d of the job %s for more than a minute", t.Index, what),
		FromMs: max(sinceMs, j.SubmittedMs) + readyWithinMs, UntilMs: math.MaxInt64,
	}
}

// crashes are the latest failures of a task. Task.Failures does not do alone: it begins again at 1 in the middle of a
// loop, whenever restart.within has passed.
type crashes struct {
	task  *work.Task
	atMs  []int64 // newest first, up to loopFailures
	ranMs int64   // the attempt that failed last
}

func readCrashes(r storage.Reader, j *work.Job, byTask map[uint32]*crashes) {
	for number, open := j.Events, len(byTask); number > 0 && open > 0; number-- {
		batch := load[work.Events](r, key(rowEvents, j.Id, number))
		if batch == nil || batch.AtMs < j.UpdatedMs {
			return
		}
		for _, e := range slices.Backward(batch.Events) {
			switch c := byTask[uint32(e.Task)]; {
			case c == nil || len(c.atMs) == loopFailures:
			case e.What == "retried":
				if c.atMs = append(c.atMs, batch.AtMs); len(c.atMs) == loopFailures {
					open--
				}
			case e.What == "started" && len(c.atMs) == 1 && c.ranMs == 0:
				c.ranMs = c.atMs[0] - batch.AtMs
			}
		}
	}
}

// loop returns nil if the task is in none. One that crashes every few minutes is not out of it after one minute.
// restartMs is how long the attempt after a crash may take to start.
func (c *crashes) loop(withinMs, restartMs int64) *Problem {
	t := c.task
	dense := len(c.atMs) == loopFailures && c.atMs[0]-c.atMs[loopFailures-1] <= max(withinMs, loopSpanMs)
	if t.Failures < loopFailures && !dense {
		return nil
	}
	p := &Problem{
		Name: RestartLoop, UntilMs: math.MaxInt64,
		Detail: fmt.Sprintf("task %d of the job has failed %d times", t.Index, max(t.Failures, loopFailures)),
	}
	calmMs := max(minCalmMs, min(2*c.ranMs, withinMs))
	if t.State == work.Task_RUNNING {
		p.UntilMs = t.StartedMs + calmMs
	}
	if t.Cause != work.Task_CRASHED { // an attempt that begins much later does not bring the loop back
		lastMs := t.FailingMs + withinMs
		if len(c.atMs) > 0 {
			lastMs = c.atMs[0]
		}
		p.UntilMs = min(p.UntilMs, lastMs+restartMs+calmMs)
	}
	return p
}

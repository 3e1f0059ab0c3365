package page

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const (
	// failureRows is how many failed attempts the view of a job has.
	failureRows = 10
	// maxEventsScanned is after how many events the search for them ends. An open view repeats it.
	maxEventsScanned = 20_000
	// eventsTimeout bounds a search of events. That for one task may have to read all that are kept.
	eventsTimeout = 10 * time.Second
	// Events are read forwards, so a search goes back in steps: first this many commands, then twice as many, up to
	// maxStep.
	firstStep, maxStep = 8, 128
)

type attemptList struct {
	Owner    uint32     `json:"owner"`
	Attempts []*attempt `json:"attempts"` // the latest end first
	Changes  []change   `json:"changes"`  // of the job in that time, the latest first
	// More says that there are earlier attempts than those.
	More bool `json:"more"`
	// SearchedMs is the time of the oldest event that was read, if the job has had earlier ones.
	SearchedMs int64 `json:"searched,omitempty"`
}

// failures lists the latest failed attempts of all tasks of the job called name.
func (p *page) failures(ctx context.Context, q url.Values) (attemptList, error) {
	j, err := p.jobWithFile(ctx, q, "events")
	if err != nil {
		return attemptList{}, err
	}
	search := eventSearch{
		wants:  func(*work.Event) bool { return true },
		enough: func(found []event) bool { return len(found) >= maxEventsScanned },
	}
	events, searchedMs, err := p.searchEvents(ctx, j, search)
	if err != nil {
		return attemptList{}, err
	}
	attempts, changes := replay(events, j.SubmittedMs)
	attempts = slices.DeleteFunc(attempts, func(a *attempt) bool { return !a.failed() })
	slices.SortStableFunc(attempts, func(a, b *attempt) int { return cmp.Compare(a.EndedMs, b.EndedMs) })
	return listAttempts(j, attempts, changes, failureRows, searchedMs), nil
}

// attempts lists the latest attempts of one task of the job called name.
func (p *page) attempts(ctx context.Context, q url.Values) (attemptList, error) {
	index, err := number(q, "task")
	if err != nil {
		return attemptList{}, err
	}
	j, err := p.jobWithFile(ctx, q, "events")
	if err != nil {
		return attemptList{}, err
	}
	events, searchedMs, err := p.searchEvents(ctx, j, searchForTask(index))
	if err != nil {
		return attemptList{}, err
	}
	attempts, changes := replay(events, j.SubmittedMs)
	if len(attempts) > 0 && attempts[0].Number == 1 {
		searchedMs = 0 // no earlier event is about this task
	}
	latest, err := p.latestAttempt(ctx, j, index)
	if err != nil {
		return attemptList{}, err
	}
	return listAttempts(j, withLatest(attempts, latest), changes, pageRows, searchedMs), nil
}

// listAttempts takes both lists with the oldest first.
func listAttempts(j *work.Job, attempts []*attempt, changes []change, rows int, searchedMs int64) attemptList {
	slices.Reverse(attempts)
	slices.Reverse(changes)
	list := attemptList{
		Owner: j.Owner.GetUid(), Attempts: first(attempts, rows), More: len(attempts) > rows, SearchedMs: searchedMs,
	}
	if list.More {
		changes = slices.DeleteFunc(changes, func(c change) bool { return c.AtMs < attempts[rows].EndedMs })
	}
	list.Changes = first(changes, rows)
	return list
}

// latestAttempt reads the record of a task, which outlasts its events. It returns nil if the task has had no attempt,
// is not desired any more, or is hidden.
func (p *page) latestAttempt(ctx context.Context, j *work.Job, index uint32) (*attempt, error) {
	if !p.mayRead(ctx, jobFile(j, "tasks/"+decimal(index)+"/status")) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	tasks, nodes, err := p.Jobs.Tasks(ctx, j.Id, index, 1)
	if err != nil {
		return nil, explainJobs(err)
	}
	if len(tasks) == 0 || tasks[0].Index != index || tasks[0].Attempt == 0 {
		return nil, nil
	}
	return attemptOf(tasks[0], nodes[tasks[0].Node]), nil
}

// An eventSearch says which events to keep, and when to stop going back.
type eventSearch struct {
	wants  func(*work.Event) bool
	enough func(found []event) bool
}

func searchForTask(index uint32) eventSearch {
	return eventSearch{
		wants: func(e *work.Event) bool { return e.Task < 0 || uint32(e.Task) == index },
		enough: func(found []event) bool {
			placed := 0
			for _, e := range found {
				if e.What != "placed" {
					continue
				}
				if placed++; placed > pageRows || attemptNumber(e) == 1 {
					return true
				}
			}
			return false
		},
	}
}

// searchEvents returns the wanted ones of a job's latest events, the oldest first. If the job has had earlier events
// than it has read, searchedMs is the time of the oldest that it has read.
func (p *page) searchEvents(ctx context.Context, j *work.Job, search eventSearch) (
	found []event, searchedMs int64, _ error,
) {
	ctx, cancel := context.WithTimeout(ctx, eventsTimeout)
	defer cancel()
	oldestKept := j.Events + 1 - min(j.Events, dc.MaxJobEvents)
	end := j.Events + 1
	for step := uint64(firstStep); end > oldestKept && !search.enough(found); step = min(2*step, maxStep) {
		from := end - min(step, end-oldestKept)
		events, oldestMs, err := p.readEvents(ctx, j, from, end, search.wants)
		if err != nil && ctx.Err() != nil && searchedMs != 0 {
			break // the time is up
		}
		if err != nil {
			return nil, 0, explainJobs(err)
		}
		found, searchedMs, end = append(events, found...), cmp.Or(oldestMs, searchedMs), from
	}
	if end == 1 {
		searchedMs = 0
	}
	return found, searchedMs, nil
}

// readEvents returns the wanted events of the commands from <= number < end, and the time of the first command.
func (p *page) readEvents(ctx context.Context, j *work.Job, from, end uint64, wants func(*work.Event) bool) (
	events []event, oldestMs int64, _ error,
) {
	for from < end {
		batches, nodes, err := p.history.Events(ctx, j.Id, from)
		if err != nil || len(batches) == 0 {
			return events, oldestMs, err
		}
		for _, batch := range batches {
			if from = batch.Number + 1; batch.Number >= end {
				break
			}
			oldestMs = cmp.Or(oldestMs, batch.AtMs)
			for _, e := range batch.Events {
				if wants(e) {
					events = append(events, event{e, batch.AtMs, nodes[e.Node]})
				}
			}
		}
	}
	return events, oldestMs, nil
}

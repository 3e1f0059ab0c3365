package page

import (
	"strconv"
	"strings"

	"missingos/srv/dc/work"
)

// A line of the log names its task and its node, but not its attempt. So the output of an attempt is what its node
// has received between two times. Those are a little apart from its events, because lines are collected after they
// are written, and nodes' clocks differ.
const (
	outputLeadMs = 500
	outputLagMs  = 60_000
)

// An event is a line of a job's file events.
type event struct {
	*work.Event
	atMs int64
	node string
}

// An attempt is one run of a task. What its kept events do not tell is zero.
type attempt struct {
	Task      uint32 `json:"task"`
	Number    uint32 `json:"number"`
	Node      string `json:"node"`
	State     string `json:"state"` // placed, running, succeeded, failed, stopped, lost, or else ended
	PlacedMs  int64  `json:"placed"`
	StartedMs int64  `json:"started"`
	EndedMs   int64  `json:"ended"`
	Exit      *int32 `json:"exit"`
	Reason    string `json:"reason"`
	Note      string `json:"note,omitempty"` // the last sign of trouble while it ran
	// Its output is the task's lines on its node with SinceMs <= time < UntilMs. An UntilMs of 0 is no bound.
	SinceMs int64 `json:"since"`
	UntilMs int64 `json:"until"`

	toldToStop bool
}

// A change is an event that gives a job another version, or ends an update early.
type change struct {
	AtMs   int64  `json:"at"`
	What   string `json:"what"`
	Detail string `json:"detail"`
}

// replay turns events into attempts and changes, all with the oldest first. The first events of an attempt may be
// missing.
func replay(events []event, submittedMs int64) (attempts []*attempt, changes []change) {
	type place struct {
		task int32
		node string
	}
	latest, latestAt := map[int32]*attempt{}, map[place]*attempt{}
	stopping := false // the job
	for _, e := range events {
		if e.Task < 0 {
			switch e.What {
			case "submitted", "updated", "rolled-back", "halted":
				changes = append(changes, change{e.atMs, e.What, shorten(e.Detail)})
			case "stopped", "resumed":
				stopping = e.What == "stopped"
			}
			continue
		}
		a := latest[e.Task]
		if a == nil && (e.What == "retried" || e.What == "stopped") {
			continue // they follow the end of an attempt
		}
		if a == nil || e.What == "placed" {
			next := &attempt{Task: uint32(e.Task), Node: e.node, State: "running", SinceMs: submittedMs}
			if e.What == "placed" {
				next.begin(e, a, latestAt[place{e.Task, e.node}])
			}
			a, attempts = next, append(attempts, next)
			latest[e.Task], latestAt[place{e.Task, e.node}] = a, a
		}
		a.toldToStop = a.toldToStop || stopping
		a.apply(e)
	}
	return attempts, changes
}

// begin takes in the event "placed". The task's previous attempt, and its previous one on that node, may be nil.
func (a *attempt) begin(e event, previous, previousHere *attempt) {
	a.Number, a.PlacedMs, a.State = attemptNumber(e), e.atMs, "placed"
	a.SinceMs = max(a.SinceMs, e.atMs-outputLeadMs)
	if previous != nil && previous.Number == 0 {
		previous.Number = a.Number - 1
	}
	if previousHere != nil {
		a.SinceMs = max(a.SinceMs, (previousHere.EndedMs+e.atMs)/2)
		previousHere.UntilMs = min(previousHere.UntilMs, a.SinceMs)
	}
}

// attemptNumber reads the event "placed", which has no detail for the first attempt.
func attemptNumber(placed event) uint32 {
	n, _ := strconv.ParseUint(strings.TrimPrefix(placed.Detail, "attempt "), 10, 32)
	return max(uint32(n), 1)
}

func (a *attempt) apply(e event) {
	switch e.What {
	case "started":
		a.State, a.StartedMs = "running", e.atMs
	case "healthy":
		a.Note = ""
	case "unhealthy", "oom":
		a.Note = shorten(e.Detail)
	case "evicted":
		a.toldToStop = true
	case "lost":
		a.end("lost", e.atMs, e.Detail)
	case "exited":
		a.exited(e)
	case "retried": // it counts as a failure even with exit status 0
		if !a.failed() {
			a.State = "failed"
		}
	}
}

// exited reads the detail "exit STATUS" or "exit STATUS: REASON".
func (a *attempt) exited(e event) {
	status, reason, _ := strings.Cut(strings.TrimPrefix(e.Detail, "exit "), ": ")
	exit, err := strconv.ParseInt(status, 10, 32)
	if err == nil && exit >= 0 {
		a.Exit = new(int32(exit))
	}
	switch {
	case a.toldToStop:
		a.end("stopped", e.atMs, reason)
	case err == nil && exit == 0:
		a.end("succeeded", e.atMs, reason)
	default:
		a.end("failed", e.atMs, reason)
	}
}

func (a *attempt) end(state string, atMs int64, reason string) {
	a.State, a.EndedMs, a.UntilMs, a.Reason = state, atMs, atMs+outputLagMs, shorten(reason)
}

func (a *attempt) failed() bool { return a.State == "failed" || a.State == "lost" }

// attemptOf describes the latest attempt of a task by its record.
func attemptOf(t *work.Task, node string) *attempt {
	a := &attempt{
		Task: t.Index, Number: t.Attempt, Node: node, State: work.Word(t.State), PlacedMs: t.PlacedMs,
		StartedMs: t.StartedMs, Reason: shorten(t.Reason), SinceMs: t.PlacedMs - outputLeadMs,
	}
	if t.Active() {
		return a
	}
	if t.State == work.Task_PENDING { // that is the state of the next attempt
		a.State = "ended"
	}
	a.end(a.State, t.EndedMs, t.Reason)
	if t.Exit >= 0 {
		a.Exit = &t.Exit
	}
	return a
}

// withLatest completes the attempts of one task with its record, which may be nil, and is newer than the events.
func withLatest(attempts []*attempt, record *attempt) []*attempt {
	switch {
	case record == nil:
		return attempts
	case len(attempts) == 0:
		return []*attempt{record}
	}
	// The events do not reach back to the beginning of that attempt.
	if a := attempts[len(attempts)-1]; a.PlacedMs == 0 && (a.EndedMs == 0 || a.EndedMs == record.EndedMs) {
		a.Number, a.PlacedMs, a.StartedMs, a.SinceMs = record.Number, record.PlacedMs, record.StartedMs, record.SinceMs
	}
	return attempts
}

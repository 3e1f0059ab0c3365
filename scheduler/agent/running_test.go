package agent

import (
	"testing"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/work"
)

// starved is a running process that may have had an OOM kill.
type starved struct {
	Process
	killed chan struct{}
}

func (starved) Task() *driver.Task             { return &driver.Task{} }
func (starved) PID() int                       { return 7 }
func (p starved) OutOfMemory() <-chan struct{} { return p.killed }

func (p starved) OOMNote() string {
	if chans.Closed(p.killed) {
		return "killed"
	}
	return ""
}

func TestAnOOMKillKeepsReadinessAndUsesItsFieldOnlyAfterTheUpgrade(t *testing.T) {
	for _, gate := range []dc.Gate{nil, func() error { return dc.Unsupported }} {
		formats := dc.Formats{}.With(dc.Format013, gate)
		a, p := &Agent{cfg: Config{Formats: formats}, tasks: map[string]*task{}}, starved{killed: make(chan struct{})}
		task := a.add(&work.Attempt{Job: 1}, 1)
		task.process = p
		task.tellAgain() // its readiness is not known
		task.tellRunning(true, "note")
		close(p.killed)
		task.tellAgain()
		if len(a.outcomes) != 2 || a.outcomes[0].OutOfMemory {
			t.Fatalf("outcomes: %v", a.outcomes)
		}
		if o := a.outcomes[1]; !o.Ready || o.Reason != "note; killed" || o.OutOfMemory != (gate == nil) {
			t.Errorf("with the gate open (%v): %v", gate == nil, o)
		}
	}
}

func TestATimeoutUsesItsFieldOnlyAfterTheUpgrade(t *testing.T) {
	for _, gate := range []dc.Gate{nil, func() error { return dc.Unsupported }} {
		formats := dc.Formats{}.With(dc.Format013, gate)
		a := &Agent{cfg: Config{Formats: formats}, tasks: map[string]*task{}}
		a.add(&work.Attempt{Job: 1}, 1).tell(outcome(shim.Exit{Code: 143, Cause: shim.Failed, TimedOut: true}, nil))
		if o := a.outcomes[0]; o.What != work.Outcome_FAILED || o.TimedOut != (gate == nil) {
			t.Errorf("with the gate open (%v): %v", gate == nil, o)
		}
	}
}

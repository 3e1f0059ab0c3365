package driver

import (
	"os"
	"strings"
	"time"

	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/span"
)

// traceVariable names a task's trace for the programs in it, as OpenTelemetry specifies for child processes.
const traceVariable = "TRACEPARENT"

// A tracedTree is a [Tree] that records its operations under the trace of a task.
type tracedTree interface{ SetTask(*span.Task) }

func newTraceparent(owner uint32) string {
	return span.Traceparent(span.NewTaskID(owner), span.NewSpanID())
}

// startTrace records the task under the trace in its environment, which a daemon that adopts it finds too. If its spec
// has set the variable, the task is a child of the span that this names.
func (p *Process) startTrace() {
	t := p.record.Task
	if t == nil || p.conn == nil { // it is of an earlier daemon, and has ended or could not be adopted
		return
	}
	trace := &span.Task{
		Trace: span.NewTaskID(t.Owner.GetUid()), ID: span.NewSpanID(),
		Job: t.Job, Number: t.Attempt.Task, Attempt: t.Attempt.Number, UID: t.Owner.GetUid(),
	}
	if info, err := os.Stat(p.path(shim.BriefFile)); err == nil && p.driver.cfg.Spans != nil {
		// An adopted attempt must not seem newer than one that has replaced it on another node.
		trace.Start = p.driver.cfg.Spans.Elapsed() - span.Time(max(0, time.Since(info.ModTime())))
	}
	for _, variable := range p.Env {
		value, found := strings.CutPrefix(variable, traceVariable+"=")
		id, parent, valid := span.ParseTraceparent(value)
		if !found || !valid {
			continue
		}
		if _, bySpec := t.Spec.Env[traceVariable]; bySpec {
			trace.Trace, trace.Parent = id, parent
		} else {
			trace.Trace, trace.ID = id, parent
		}
	}
	if !p.Tree {
		trace.Shim = uint32(p.shim.PID)
	}
	p.trace = trace
	p.driver.cfg.Spans.StartTask(trace)
	if tree, ok := p.tree.(tracedTree); ok {
		tree.SetTask(trace)
	}
}

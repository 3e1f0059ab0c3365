package cell

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/scheduler"
	"missingos/scheduler/broker"
	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/job"
	"missingos/storage/storagetest"
)

// A World is the jobs group and its leader's broker. What cannot fail in a sound system panics.
type World struct {
	*storagetest.Run
	*broker.Broker
	// Scheduling is the time spent in planning and in keeping the cell, Applying that in the state machine.
	Scheduling, Applying time.Duration
}

// NewWorld makes one without nodes.
func NewWorld() *World { return &World{Run: storagetest.New(job.New()), Broker: broker.New()} }

// Do applies a command and tells the broker.
func (w *World) Do(c *command.JobsCommand) (*command.JobsResult, error) {
	began := time.Now()
	c.Version = job.Version
	body := must(proto.Marshal(c))
	if len(body) > dc.MaxCommandBytes {
		panic(fmt.Sprintf("cell: a command of %d bytes", len(body)))
	}
	body, err := w.Apply(body)
	if err != nil {
		return nil, err
	}
	applied := time.Now()
	for _, change := range w.Events() {
		w.Update(change.(*work.Change))
	}
	w.Applying, w.Scheduling = w.Applying+applied.Sub(began), w.Scheduling+time.Since(applied)
	res := &command.JobsResult{}
	return res, proto.Unmarshal(body, res)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Read looks at the replicated state.
func (w *World) Read(fn func(storage.Reader)) {
	_ = w.View(func(r storage.Reader) error { fn(r); return nil })
}

// Named gives the job that has a name; nil if there is none.
func (w *World) Named(name string) (j *work.Job) {
	w.Read(func(r storage.Reader) { j = job.ByName(r, name) })
	return j
}

// Images lists those that the job with a name uses.
func (w *World) Images(name string) (images []string) {
	w.Read(func(r storage.Reader) { images = job.Images(r, job.ByName(r, name)) })
	return images
}

// Successor is the broker with which a new leader would begin.
func (w *World) Successor() *broker.Broker {
	b := broker.New()
	w.Read(func(r storage.Reader) {
		for change := range job.Live(r) {
			b.Update(change)
		}
	})
	return b
}

// Register adds a node, or changes it.
func (w *World) Register(n *work.Node) {
	must(w.Do(&command.JobsCommand{Op: &command.JobsCommand_Register{Register: n}}))
}

// Lose ends the leases of nodes.
func (w *World) Lose(nodes ...*work.Node) {
	must(w.Do(&command.JobsCommand{Op: &command.JobsCommand_Expire{Expire: &command.JobsExpire{Nodes: nodes}}}))
}

// Submit submits a spec.
func (w *World) Submit(uid uint32, text string) error {
	spec, accepted, err := jobspec.Accept([]byte(text))
	if err == nil {
		_, err = w.Do(&command.JobsCommand{Op: &command.JobsCommand_Submit{Submit: &command.JobsSubmit{
			Name: spec.Name, Version: &work.Version{Spec: accepted}, Shape: spec.Shape(), Owner: &work.Owner{Uid: uid},
		}}})
	}
	return err
}

// Control does a verb as root.
func (w *World) Control(c *work.Control) error {
	_, err := w.Do(&command.JobsCommand{Op: &command.JobsCommand_Control{Control: c}})
	return err
}

// Quota limits a user.
func (w *World) Quota(uid uint32, most work.Amount) {
	must(w.Do(&command.JobsCommand{Op: &command.JobsCommand_Configure{Configure: &work.Settings{Quotas: []*work.Quota{{Uid: uid, Most: most.Slice()}}}}}))
}

// Commit applies a plan, and tells whether all of it held.
func (w *World) Commit(p *work.Plan) bool {
	refused := must(w.Do(&command.JobsCommand{Op: &command.JobsCommand_Plan{Plan: p}})).Refused
	if refused > 0 {
		w.Refused(p)
	}
	return refused == 0
}

// Step makes one plan and applies it; nil if there is nothing to do.
func (w *World) Step() *work.Plan {
	began := time.Now()
	p := w.Plan(w.Clock())
	w.Scheduling += time.Since(began)
	if p != nil && !w.Commit(p) {
		panic(fmt.Sprintf("cell: nothing came between, and yet a plan is refused: %.500v", p))
	}
	return p
}

// Report has nodes say the same of all tasks that are chosen, and tells how many those were.
func (w *World) Report(what work.Outcome_What, ready bool, chosen func(scheduler.Allocation) bool) int {
	var all []*work.Outcome
	for _, n := range w.Cell.Nodes() {
		for _, a := range n.Allocations {
			if chosen(a) {
				all = append(all, &work.Outcome{Job: a.Version.Job.Id, Task: a.Index, Fence: a.Task().Fence, Node: n.Id, What: what, Ready: ready})
			}
		}
	}
	for some := range slices.Chunk(all, dc.MaxPlanSteps) {
		w.report(some)
	}
	return len(all)
}

func (w *World) report(outcomes []*work.Outcome) {
	must(w.Do(&command.JobsCommand{Op: &command.JobsCommand_Report{Report: &command.JobsReport{Outcomes: outcomes}}}))
}

// Obey ends the tasks that have been told to, and tells how many those were.
func (w *World) Obey() int {
	return w.Report(work.Outcome_STOPPED, false, func(a scheduler.Allocation) bool {
		return !a.Task().Staying() || a.Version.Job.Phase == work.Job_STOPPING
	})
}

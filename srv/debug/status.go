package debug

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/debug/debugpb"
	"missingos/srv/tree"
)

// A Status is the state of a job and of its tasks on nodes. Each of those is in one of the four lists.
type Status struct {
	Job                       *work.Job
	Frozen, Running, Debugged []uint32
	Missing                   []Missing
	// Skew is the time between the freezing of the first task and of the last, by the clocks of their nodes.
	Skew time.Duration

	behind []uint32 // tasks that have not followed the job's state yet
	busy   bool     // a frozen task is still in a system call that does not wait
}

// Status asks the leader of jobs and the nodes of the job's tasks.
func (c *Client) Status(ctx context.Context, job uint64) (*Status, error) {
	return c.status(ctx, &debugpb.StateRequest{Job: job}, tree.NodeTimeout, nil)
}

// status does not ask the nodes in silent, and leaves their tasks out.
func (c *Client) status(
	ctx context.Context, req *debugpb.StateRequest, timeout time.Duration, silent []dc.NodeID,
) (*Status, error) {
	record, err := c.Jobs.Job(ctx, req.Job)
	if err != nil {
		return nil, err
	}
	placed, err := c.Placement(ctx, req.Job)
	if err != nil {
		return nil, err
	}
	for _, node := range silent {
		delete(placed, node)
	}
	call := tree.Call{Method: debugpb.Freezer_State_FullMethodName, Request: req, Timeout: timeout}
	answers, missing, err := AskPlaced[debugpb.StateReply](ctx, c, placed, call)
	if err != nil {
		return nil, err
	}
	s := &Status{Job: record, Missing: missing}
	var times []int64
	for _, a := range answers {
		states := map[uint32]*debugpb.TaskState{}
		for _, t := range a.Reply.Tasks {
			states[t.Task] = t
		}
		for _, t := range placed[a.Node.ID] {
			if s.add(t, states[t.Index]); states[t.Index].GetFrozenNs() != 0 {
				times = append(times, states[t.Index].FrozenNs)
			}
		}
	}
	if len(times) > 0 {
		s.Skew = time.Duration(slices.Max(times) - slices.Min(times))
	}
	return s, nil
}

// add takes a nil state for a task that its node has not set up yet, or whose end the leader has yet to hear of.
func (s *Status) add(t *work.Task, state *debugpb.TaskState) {
	if state == nil { // nothing of it runs, and nothing will once the order has had time to reach its node
		state = &debugpb.TaskState{Ordered: s.Job.Paused, Frozen: s.Job.Paused, Busy: s.Job.Paused}
	}
	list := &s.Running
	if state.Debugged {
		list = &s.Debugged
	} else if state.Frozen {
		list = &s.Frozen
	}
	*list = append(*list, t.Index)
	s.busy = s.busy || state.Busy
	// A task that has been told to end is never frozen.
	if t.Staying() && (state.Ordered != s.Job.Paused || s.Job.Paused && list == &s.Running) {
		s.behind = append(s.behind, t.Index)
	}
}

package when

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/debug"
	"missingos/srv/debug/when/whenpb"
	"missingos/srv/tree"
)

const admitTimeout = 250 * time.Millisecond

// A Client reads and sets breakpoints for the principal of each call's context.
type Client struct {
	Debug *debug.Client
	Env   *tree.Env
}

// List returns the lines of a job's breakpoints.
func (c *Client) List(ctx context.Context, job uint64) ([]string, error) {
	j, err := c.Debug.Jobs.Job(ctx, job)
	return linesOf(j), err
}

// Clear removes all breakpoints of a job. None of them freezes it afterwards.
func (c *Client) Clear(ctx context.Context, job uint64) error {
	_, err := c.set(ctx, job, nil)
	return err
}

// Add adds all of the lines or none, and returns when they are armed on each node that answers.
func (c *Client) Add(ctx context.Context, job uint64, lines []string) error {
	if len(lines) == 0 {
		return nil
	}
	revision, err := c.set(ctx, job, lines)
	if err != nil {
		return err
	}
	if err := c.awaitArmed(ctx, job, revision); err != nil {
		return dc.Errorf(dc.KindOf(err), "", "", "the breakpoints are set, but not armed on all nodes: %w", err)
	}
	return nil
}

func (c *Client) set(ctx context.Context, job uint64, lines []string) (revision uint64, err error) {
	if err := c.Env.Gates().Check(dc.Format012); err != nil {
		return 0, err
	}
	// The nodes of the tasks may refuse a caller whom the leader would let pause the job.
	admit := armedCall(job, 0)
	admit.Timeout = admitTimeout
	if _, _, err := debug.Ask[whenpb.ArmedReply](ctx, c.Debug, job, admit); err != nil {
		return 0, err
	}
	mount := strings.ToValidUTF8(c.Env.Mountpoint, "?")
	err = callLeader(ctx, c.Env.Client, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		request := &whenpb.SetRequest{Header: h, Job: job, Lines: lines, Mount: mount}
		reply, err := whenpb.NewBreakpointsClient(cc).Set(ctx, request)
		revision = reply.GetRevision()
		return err
	})
	return revision, err
}

func armedCall(job, revision uint64) tree.Call {
	return tree.Call{
		Method:  whenpb.TaskBreakpoints_Armed_FullMethodName,
		Request: &whenpb.ArmedRequest{Job: job, Revision: revision},
	}
}

func callLeader(ctx context.Context, c *client.Client, call client.Call) error {
	g, err := c.Group(dc.KindJobs)
	if err != nil {
		return err
	}
	return c.Query(ctx, g, call)
}

// awaitArmed waits for the tasks that are on nodes now. Later ones get the breakpoints with their first orders.
func (c *Client) awaitArmed(ctx context.Context, job, revision uint64) error {
	poll := retry.Backoff{First: 5 * time.Millisecond, Max: 200 * time.Millisecond}
	call := armedCall(job, revision)
	began, awaited := time.Now(), map[uint64]bool{} // by fencing token
	for first := true; poll.Wait(ctx); first = false {
		placed, err := c.Debug.Placement(ctx, job)
		if err != nil {
			return err
		}
		for node, tasks := range placed {
			placed[node] = slices.DeleteFunc(tasks, func(t *work.Task) bool {
				awaited[t.Fence] = awaited[t.Fence] || first
				// A task that is slow to start, as with a new image, starts with the orders that have come meanwhile.
				slow := t.State == work.Task_PLACED && time.Since(began) > tree.NodeTimeout
				return !awaited[t.Fence] || !t.Staying() || slow
			})
		}
		maps.DeleteFunc(placed, func(_ dc.NodeID, tasks []*work.Task) bool { return len(tasks) == 0 })
		if len(placed) == 0 {
			return nil
		}
		call.Nodes = c.Debug.Members(placed)
		answers, missing := tree.Gather[whenpb.ArmedReply](ctx, c.Debug.Fanout, call)
		for _, a := range answers {
			if a.Reply.Problem != "" {
				return dc.Errorf(dc.Unsupported, "", "", "%s: %s", a.Node.Name, printable(a.Reply.Problem))
			}
			for _, fence := range a.Reply.Fences {
				delete(awaited, fence)
			}
		}
		for _, m := range missing {
			c.Env.Log.Warn("a node has not confirmed a breakpoint", "job", job, "peer", m.Node.Name, "err", m.Err)
			for _, t := range placed[m.Node.ID] {
				delete(awaited, t.Fence)
			}
		}
	}
	return ctx.Err()
}

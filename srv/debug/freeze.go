package debug

import (
	"context"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/ranges"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/work"
	"missingos/srv/debug/debugpb"
	"missingos/srv/tree"
)

// DefaultFreeze is how long a freeze lasts unless the caller says otherwise.
const DefaultFreeze = 5 * time.Minute

const (
	admitWait  = 250 * time.Millisecond // for the nodes to refuse the caller
	busyWait   = time.Second            // for the system calls of frozen tasks to finish
	followWait = dc.OpTimeout * 3 / 4   // for the nodes that answer to follow an order
	firstPoll  = 20 * time.Millisecond  // earlier questions would compete with the freezing, and add to the skew
	maxPoll    = 250 * time.Millisecond
)

// Freeze stops all tasks of a job for a duration. It returns when they are frozen on all nodes that answer. If the job
// is frozen already, only the end of the freeze changes.
func (c *Client) Freeze(ctx context.Context, job uint64, duration time.Duration, reason string) error {
	freeze := &work.Freeze{ForMs: duration.Milliseconds(), Reason: strings.ToValidUTF8(reason, "?")}
	return c.order(ctx, &work.Control{Job: job, Verb: work.Control_PAUSE, Freeze: freeze})
}

// Thaw lets the tasks of a frozen or paused job go on. It returns when they do on all nodes that answer.
func (c *Client) Thaw(ctx context.Context, job uint64) error {
	return c.order(ctx, &work.Control{Job: job, Verb: work.Control_THAW})
}

func (c *Client) order(ctx context.Context, control *work.Control) error {
	req, pause := &debugpb.StateRequest{Job: control.Job, ForCtl: true}, control.Verb == work.Control_PAUSE
	s, err := c.status(ctx, req, admitWait, nil)
	if err != nil || !pause && !s.Job.Paused {
		return err
	}
	if err := c.Jobs.Control(ctx, control); err != nil {
		return err
	}
	if err := c.awaitTasks(ctx, req, pause); err != nil {
		return dc.Errorf(dc.KindOf(err), "", "", "the order stands, but is not confirmed: %w; see status", err)
	}
	return nil
}

// awaitTasks polls the nodes until their tasks are paused, or no longer. It gives each silent node one chance.
func (c *Client) awaitTasks(ctx context.Context, req *debugpb.StateRequest, pause bool) error {
	var silent []dc.NodeID
	poll := retry.Backoff{First: firstPoll, Max: maxPoll}
	for began := time.Now(); ; {
		if !poll.Wait(ctx) {
			return ctx.Err()
		}
		s, err := c.status(ctx, req, tree.NodeTimeout, silent)
		if err != nil {
			return err
		}
		switch waited := time.Since(began); {
		case s.Job.Paused != pause: // a later order counts
			return nil
		case len(s.behind) == 0 && (!s.busy || waited > busyWait):
			return nil
		case waited > followWait:
			return dc.Errorf(dc.Unavailable, "", "", "tasks %s have not followed it yet", ranges.Numbers(s.behind))
		}
		for _, m := range s.Missing {
			silent = append(silent, m.id)
		}
	}
}

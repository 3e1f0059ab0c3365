package debug

import (
	"context"
	"time"

	"missingos/srv/dc/work"
)

// DefaultFreeze is how long a freeze lasts unless the caller says otherwise.
const DefaultFreeze = 5 * time.Minute

// Freeze stops all tasks of a job.
func (c *Client) Freeze(ctx context.Context, job uint64, duration time.Duration, reason string) error {
	return c.Jobs.Control(ctx, &work.Control{Job: job, Verb: work.Control_PAUSE})
}

// Thaw lets the tasks of a frozen or paused job go on.
func (c *Client) Thaw(ctx context.Context, job uint64) error {
	return c.Jobs.Control(ctx, &work.Control{Job: job, Verb: work.Control_THAW})
}

package job_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A lossyConn loses the reply to its first call.
type lossyConn struct {
	grpc.ClientConnInterface
	lost bool
}

func (l *lossyConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	err := l.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
	if !l.lost {
		l.lost = true
		return dc.Errorf(dc.Unavailable, "", "", "the reply was lost")
	}
	return err
}

func TestARemovalWhoseReplyIsLostSucceeds(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		owner := dc.Principal{UID: 1000}
		c.run(owner, "a")
		if err := c.control(owner, "a", work.Control_KILL, 0); err != nil {
			c.t.Fatal(err)
		}
		c.within(time.Minute, "a ends", func() bool { return c.job("a").Ended() })
		forget := &work.Control{Job: c.job("a").Id, Verb: work.Control_FORGET}
		jobs := jobsOf(1, &wire{ClientConnInterface: &lossyConn{ClientConnInterface: c.local}})
		if err := jobs.Control(c.as(owner), forget); err != nil {
			c.t.Errorf("the repeated request: %v", err)
		}
		if err := jobs.Control(c.as(owner), forget); !errors.Is(err, dc.NotFound) {
			c.t.Errorf("a new request: got %v, want not found", err)
		}
	})
}

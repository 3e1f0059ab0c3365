package request

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/permit"
	"missingos/fs/datafs/internal/service"
	"missingos/fs/synth"
	"missingos/srv/dc"
)

// afterFailure is how long an operation waits that follows one which got no answer in dc.OpTimeout. The kernel asks
// twice before it reports that a name cannot be looked up.
const afterFailure = 4 * time.Second

// A Node is what the requests of all connections of a node have in common. The zero value is ready.
type Node struct {
	Recent
	failed atomic.Int64 // when an operation last got no answer, in Unix nanoseconds; 0 once one did
}

// Timeout is how long an operation may take now.
func (n *Node) Timeout() time.Duration {
	if at := n.failed.Load(); at != 0 && time.Since(time.Unix(0, at)) < service.FailureRecent {
		return afterFailure
	}
	return dc.OpTimeout
}

// Reached notes that the service has answered.
func (n *Node) Reached() { n.failed.Store(0) }

// An Origin adds to the ctx of a request what only its connection knows.
type Origin interface {
	// Visit is called first, and only for a request without a handle.
	Visit(ctx context.Context, h *fuse.InHeader) context.Context
	// Prepare is called for each request.
	Prepare(ctx context.Context, h *fuse.InHeader) context.Context
}

// A Conn makes the contexts for the requests of one connection, and the statuses of their answers.
type Conn struct {
	*Node
	door   *synth.Door
	guest  bool // it is a task's connection
	rights *permit.Checker
	origin Origin
}

// NewConn makes the Conn of the node's own mount, or with guest that of a task.
func (n *Node) NewConn(door *synth.Door, guest bool, rights *permit.Checker, origin Origin) *Conn {
	return &Conn{n, door, guest, rights, origin}
}

// Begin makes the ctx of one operation. Whatever the thread looked up before, it has gone on to something else.
// stop must be called also if the caller is refused.
func (c *Conn) Begin(cancel <-chan struct{}, h *fuse.InHeader) (_ context.Context, stop context.CancelFunc, _ error) {
	c.Drop(h.Pid)
	ctx, stop := c.Context(cancel, h, c.Timeout())
	return ctx, stop, c.rights.Admit(ctx)
}

// Context makes the ctx of a request, and does not check its caller.
func (c *Conn) Context(
	cancel <-chan struct{}, h *fuse.InHeader, timeout time.Duration,
) (context.Context, context.CancelFunc) {
	ctx, stop := c.door.Context(cancel, h, timeout)
	return c.prepare(c.origin.Visit(ctx, h), h), stop
}

// BeginOn is Begin for a request on a handle.
func (c *Conn) BeginOn(
	o *Opener, cancel <-chan struct{}, in *fuse.InHeader,
) (context.Context, context.CancelFunc, error) {
	c.Drop(in.Pid)
	return c.Through(o, cancel, in, c.Timeout())
}

// Through makes the ctx of a request on a handle, which acts as its opener. stop must be called also after an error.
func (c *Conn) Through(
	o *Opener, cancel <-chan struct{}, in *fuse.InHeader, timeout time.Duration,
) (_ context.Context, stop context.CancelFunc, refused error) {
	ctx, stop, refused := o.Context(cancel, in, timeout)
	return c.prepare(ctx, in), stop, refused
}

// Finishing makes the ctx of a request that publishes earlier writes or releases something. A logout does not stop it.
func (c *Conn) Finishing(o *Opener, in *fuse.InHeader) (context.Context, context.CancelFunc) {
	ctx, stop := o.Cleanup(in)
	return c.prepare(ctx, in), stop
}

func (c *Conn) prepare(ctx context.Context, h *fuse.InHeader) context.Context {
	return c.WithGroups(c.origin.Prepare(ctx, h))
}

// WithGroups adds the caller's groups, which the kernel does not tell, unless a login or a job has brought them.
func (c *Conn) WithGroups(ctx context.Context) context.Context {
	p, _ := dc.PrincipalOf(ctx)
	if p.UID == 0 || p.Groups != nil || c.guest {
		return ctx
	}
	p.Groups = c.Groups(p.PID, p.UID, p.GID)
	return dc.WithPrincipal(ctx, p)
}

// Status is the errno for err. Names that do not exist are no news.
func (c *Conn) Status(ctx context.Context, err error) fuse.Status {
	if err == nil {
		c.Reached()
		return fuse.OK
	}
	switch dc.KindOf(err) {
	case dc.NotFound:
		c.Reached()
		return fuse.ENOENT
	case dc.Unavailable:
		c.failed.Store(time.Now().UnixNano())
	}
	return c.door.Status(ctx, err)
}

// Package guard decides who may call each RPC.
//
// Every service has a [Table] with a [Row] for each method that a worker may call, or that the policy restricts. The
// node puts all tables into one [Guard], which sees every request: over gRPC, as a small call, and in process.
//
// A full member is believed about its callers. A worker is not: the principal of its request is looked up in the
// replicated state ([Standing]) and overwritten from there, and then the row's check runs. See docs/design/workers.md.
package guard

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A Class says in which capacity a worker may call a method.
type Class int

// The classes. A worker's daemon appears as dc.System, so the check of a Node or Busy row must keep it to its own node.
const (
	Members Class = iota // not at all
	Open                 // as anybody may
	Node                 // as its daemon, about itself; a user who cannot be verified becomes the daemon
	Busy                 // for a verified login or job, or as its daemon while it has one
	User                 // for a verified login or job
)

// A Call is a request to be checked.
type Call struct {
	Who   dc.Principal // verified
	Group dc.GroupID
	// Request is the method's request message. Its own fields may be set. What they point to may be changed only if
	// Remote is set: in process it is shared with the caller.
	Request any
	Remote  bool
	Worker  bool // it comes from a worker, or from a member that acts for a worker's caller
	Modes   bool // the caller's kernel is not trusted to have checked modes
	Again   bool // a running stream is checked again; Request is a copy of its first message

	records *Records
}

// Busy returns dc.Denied if the caller's node has neither a login nor a job.
func (c *Call) Busy(ctx context.Context) error { return c.records.busy(ctx, c.Who.Node) }

// A Row is the rule of one method.
type Row struct {
	Class Class
	// Check runs unless the caller is a member's, its kernel has checked modes, and nothing in the policy restricts it.
	// Its context has the daemon's principal.
	Check func(context.Context, *Call) error
	// Later runs on each further message that a worker sends on a stream.
	Later func(context.Context, *Call) error
}

// For makes the check of a Row from a function that takes the method's request type.
func For[R any](check func(context.Context, *Call, *R) error) func(context.Context, *Call) error {
	return func(ctx context.Context, c *Call) error { return check(ctx, c, c.Request.(*R)) }
}

// A Table has rows by full method name. A method without a row is closed to workers.
type Table map[string]Row

// Standing tells for whom a node may speak.
type Standing interface {
	// Verify returns the principal that the replicated state records for a claim, or an error if there is none.
	Verify(ctx context.Context, node dc.NodeID, claimed dc.Principal) (dc.Principal, error)
	// Placed lists the jobs on a node, from a cache unless fresh is set.
	Placed(ctx context.Context, node dc.NodeID, fresh bool) ([]*work.Placed, error)
}

type workerKey struct{}

// FromWorker tells a handler whether a worker has sent its request. A member that acts for a worker's caller is no
// worker; the principal then has Via.Worker.
func FromWorker(ctx context.Context) bool { return sender(ctx) != 0 }

// sender returns the worker that has sent the request of ctx, or 0.
func sender(ctx context.Context) dc.NodeID {
	n, _ := ctx.Value(workerKey{}).(dc.NodeID)
	return n
}

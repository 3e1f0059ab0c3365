// Package guard decides who may call each RPC.
package guard

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A Class says in which capacity a worker may call a method.
type Class int

// The classes.
const (
	Members Class = iota // not at all
	Open                 // as anybody may
	Node                 // as its daemon, about itself
	Busy                 // as its daemon, while it has a login or a job
	User                 // for a verified login or job
)

// A Call is a request to be checked.
type Call struct {
	Who   dc.Principal // verified
	Group dc.GroupID
	// Request is the method's request message. It may be changed only if Remote is set: in process it is the caller's.
	Request any
	Remote  bool
	Worker  bool
	Modes   bool // the caller's kernel is not trusted to have checked modes
}

// A Row is the rule of one method.
type Row struct {
	Class Class
	Check func(context.Context, *Call) error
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

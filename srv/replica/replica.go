// Package replica is what a service knows of the replicated groups on its node: propose a command, read the state,
// hear of applied events, run while leading. srv/node implements it by joining consensus and storage;
// [Memory] is a complete single-replica implementation for the services' own tests.
package replica

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/storage"
)

// A Replica is this node's copy of one group.
type Replica interface {
	// Group names the group.
	Group() dc.GroupID
	// Propose replicates one command and returns what the machine answered. It blocks until the command is applied here,
	// ctx ends (the outcome is then unknown: dc.Unavailable, retry under the same id) or leadership is lost (dc.NotLeader
	// if the command certainly was not proposed, else dc.Unavailable). An error of the machine comes back as it was returned.
	Propose(ctx context.Context, id dc.RequestID, body []byte) ([]byte, error)
	// View runs fn on a linearizable view: it contains every command that was acknowledged before View was called.
	// dc.NotLeader if this replica does not lead, dc.Unavailable if leadership cannot be confirmed in time.
	View(ctx context.Context, fn func(storage.Reader) error) error
	// Local runs fn on the state as this replica has it now, without any promise of freshness; on a leader inside
	// Kind.Lead it is the state after a barrier at least.
	Local(fn func(storage.Reader) error) error
	// NewID makes a request id for a command of the daemon's own (controllers, expiry, sweeps).
	NewID() dc.RequestID
	// Clock is the group's hybrid clock as a leader would stamp it now, Unix milliseconds.
	Clock() int64
}

// A Succession is a Replica whose leadership can be handed over.
type Succession interface {
	// Term is the group's term as this replica knows it. It does not block.
	Term() dc.Term
	// HandedOver is the term of this replica's latest leadership if it is handing that over or has, and otherwise 0.
	HandedOver() dc.Term
}

// Replicas finds the replica a request names. It returns dc.NotLeader (with the leader if known) for a group that has no replica
// here or whose replica does not lead.
type Replicas interface {
	Leading(g dc.GroupID) (Replica, error)
}

// WriteSoon is the Kind.WriteAfter of groups that take many small writes.
const WriteSoon = 200 * time.Millisecond

// A Kind is what srv/node needs of one kind of group: how to apply commands, and what to do beside that.
type Kind struct {
	Name    string                 // dc.KindKV, ...
	Machine func() storage.Machine // a fresh machine for a shard
	// CacheBytes is what the hot rows of one group may take in memory; 0: storage's default.
	CacheBytes int
	// UsesReserve lets the groups grow when the disk has reached its reserve. It is for those whose state is bounded,
	// and without which nothing can be put in order.
	UsesReserve bool
	// WriteAfter is how long applied rows may stay in memory only; after a kill the log brings them back. 0: not at all.
	WriteAfter time.Duration
	// FollowWithin is how soon followers learn that the last command before a pause is committed. 0: within seconds.
	FollowWithin time.Duration
	// LeadAfter is how long a new leader waits before it serves, so that the leases of its predecessor expire.
	LeadAfter time.Duration
	// Opened, if set, is called with every replica that this node opens, before it can lead. Only its Group and Local may be used
	// beside Lead; Local fails once the replica is closed.
	Opened func(r Replica)
	// Lead, if set, is run in its own goroutine while this node leads the group; ctx ends when leadership does, and Lead
	// must then return promptly. Here live deadlines, sweeps, controllers and brokers.
	Lead func(ctx context.Context, r Replica)
	// Applied, if set, is called on every replica after entries are committed to the shard, in order, with the events
	// the machine emitted. It runs on the apply path: it must be quick, must not block and must not read the shard.
	Applied func(g dc.GroupID, index dc.Index, events []any)
	// Applying, if set, is called like Applied with the same events, but before the entry is committed: no view shows it yet.
	Applying func(g dc.GroupID, events []any)
	// Load, if set, tells how many operations a second a group that this node leads has lately served. Leaders are balanced by it.
	Load func(g dc.GroupID) float64
	// Blocks, if set, tells of a group that this node leads how many copies its blocks may lack, and its claim to the
	// nodes' repair rates. It is called for each heartbeat, and must not block.
	Blocks func(g dc.GroupID) (missingCopies, copyWeight uint32)
	// Register adds the kind's gRPC services to the node's server.
	Register func(s grpc.ServiceRegistrar)
}

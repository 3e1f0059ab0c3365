package tree

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"google.golang.org/grpc"

	"missingos/fs"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replica"
)

// A Tree is one feature of a node, usually a directory below /dc with the service behind it.
type Tree struct {
	Name string
	// Open makes the tree's parts. If it fails, it leaves nothing open, and the node does not start.
	Open func(*Env) (Parts, error)
	// WrapLog, if set, replaces the handler of the daemon's log. The result is in use before Open and after Release,
	// and is called with locks held: it must not block, log or call the cluster.
	WrapLog func(slog.Handler) slog.Handler
}

// A Loop is background work. Its ctx has the daemon's own principal, and it must return promptly when ctx ends.
type Loop func(ctx context.Context)

// Parts are what a tree adds to its node. All are optional. The package comment says when each function is called.
type Parts struct {
	// Dirs are directories below /dc, by name. The keys of their nodes begin with that name.
	Dirs map[string]synth.Dir
	// Kinds are the kinds of replicated groups that the tree keeps its state in.
	Kinds []replica.Kind
	// Register adds gRPC services, which other nodes and this node itself can then call. A fan-out may reach them
	// through a relay.
	Register func(grpc.ServiceRegistrar)
	// RegisterDirect is Register for services that rely on which node a call comes from. No relay forwards to them.
	// Their handlers, like those of Kinds, call other nodes as the daemon.
	RegisterDirect func(grpc.ServiceRegistrar)
	// RegisterAdmin adds gRPC services to the admin socket, where only administrators may call them. Their
	// handlers call other nodes as the daemon.
	RegisterAdmin func(grpc.ServiceRegistrar)
	// AdmitTask is asked about a local process that the admin socket would refuse. If the process belongs to a task that
	// may call the method, it returns the principal of that task.
	AdmitTask func(uid, pid uint32, method string) (dc.Principal, bool)
	// Guard has the rows of the methods that the tree registers.
	Guard guard.Table
	// HTTP are handlers for the web listener, by http.ServeMux pattern. The listener puts the caller's principal into
	// the context of each request.
	HTTP map[string]http.Handler
	// Ready says why the tree cannot serve yet, or returns nil. It must not block.
	Ready func() error

	Run        []Loop
	Start      func() error
	RunMounted []Loop

	// PrepareStop comes first when a signal stops the daemon, while all still works. It may take minutes, and its error
	// says which writes could not be made durable.
	PrepareStop func(ctx context.Context) error
	// PrepareRestart comes before Stop if the next daemon will take over the mount, which is still served. It makes the
	// locks that open files hold in the cluster last for dc.RestartHold. If it fails, tasks with locks are killed.
	PrepareRestart func(ctx context.Context) error
	// Stop ends what Start began. It is called only if Start has succeeded.
	Stop func(ctx context.Context) error
	// Close hands over to the cluster what must outlive the daemon. It must return when ctx ends, which is
	// after a few seconds: /dc/data closes later, and needs most of the time to write what it has buffered.
	Close func(ctx context.Context) error
	// Release closes the tree's local files.
	Release func() error

	// Few trees need the rest. Of CheckFence, Admin and Store, the node uses those of the last tree that sets them.

	// Mount changes the configuration of the mount, for a directory that is not synthetic.
	Mount func(*fs.Config)
	// Founded runs on the first node of a new cluster, once the cluster exists.
	Founded Loop
	// CheckFence returns dc.Stale unless a lock is held under a fencing token. It is asked before fenced writes.
	CheckFence func(context.Context, dc.Fence) error
	// Admin answers the methods of the admin socket that the node does not answer itself.
	Admin dcpb.AdminServer
	Store Store
	// Audit stores what Env.Audit is given.
	Audit func(dc.AuditEvent)
}

// A Store keeps users' data on this node, outside of its replicas.
type Store interface {
	// Usage is sent with every heartbeat. It must not block.
	Usage() *dcpb.MetaStore
	// Recount has the cluster look for what this node has lost by starting from an old copy of its directory, as it
	// found out at that time. It is called until it is done.
	Recount(ctx context.Context, found time.Time) (done bool, err error)
	// CollectNow deletes at once all that nothing refers to. It is for tests in which nobody writes.
	CollectNow(ctx context.Context) (deleted int, err error)
	// RefuseOlder durably sets whether release 0.11 refuses to start on the node's directory, and RefusesOlder tells
	// that.
	RefuseOlder(refuse bool) error
	RefusesOlder() bool
}

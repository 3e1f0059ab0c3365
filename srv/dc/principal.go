package dc

import "context"

// A Principal is who a request speaks for. The mount fills it from the kernel's caller, the services check it.
// A node may speak only for principals on that node: srv/rpc compares Node with the peer's certificate.
type Principal struct {
	UID, GID uint32
	Groups   []uint32
	Node     NodeID // the node the caller runs on
	PID      uint32
	Command  string // the caller's command name, for showing only
	Job      string // the job the caller is a task of, if any
	// Via is nil for a daemon itself, and for callers on a node of 0.11.
	Via *Delegation

	// Umask is taken from the modes of what a transaction or a load makes.
	Umask uint32
	// ByPath says that a change of a row or a lock file names it by path, and not by a descriptor, which would keep its
	// rights. The modes are then checked as the change is applied. They always are if [Principal.NeedsModes].
	ByPath bool
	// KernelGroups, with ByPath, are the groups for which a kernel has allowed the system call, the primary one first.
	// They differ from GID and Groups if those come from a login.
	KernelGroups []uint32
}

// System is the principal of the daemon's own controllers.
func System(node NodeID) Principal { return Principal{Node: node, Command: "dcd"} }

type principalKey struct{}

// WithPrincipal gives ctx a principal.
func WithPrincipal(ctx context.Context, p Principal) context.Context {
	return context.WithValue(ctx, principalKey{}, p)
}

// PrincipalOf reads it back; without one it is the zero Principal, which is root on no node and is refused by services.
func PrincipalOf(ctx context.Context) (Principal, bool) {
	p, ok := ctx.Value(principalKey{}).(Principal)
	return p, ok
}

package synth

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
	"missingos/srv/dc/leaseclock"
	"missingos/srv/dc/work"
)

// A Guest is the task that a connection belongs to. All that comes through it speaks for the task, whatever the kernel says of the caller.
type Guest struct {
	Job      string
	UID, GID uint32
	Groups   []uint32
	// Grants are the paths below the root that it sees, and whether it may change them. Without any it sees all.
	Grants map[string]bool
	Via    *dc.Delegation
	// RootID is the host's id of the task's uid and gid 0, or 0 if the task has no user namespace.
	RootID uint32
	// If RootID begins a range (see HasRange), StartUID and StartGID are the host's ids of the user whom the task
	// starts as. RecordsStartUser says that files record these ids like those of the image's other users.
	StartUID, StartGID uint32
	RecordsStartUser   bool
	// Attempt is the task's. Adopted says that an earlier daemon has served it, and Service that it is started again
	// whenever it ends. Optional.
	Attempt          *work.Attempt
	Adopted, Service bool
	// OutlivesLease says that the task is not killed when its lease ends. Lease is its first deadline then.
	OutlivesLease bool
	Lease         time.Duration
	// Volumes are those of /dc/data. With an exclusive one, Fence is the condition of all its changes in /dc/data.
	Volumes []Volume
	Fence   dc.Fence
	// Root is a path at which the daemon finds the task's mount. Without it, the task reads no cached pages.
	Root string
	// NoPoll has the connection refuse POLL, so that the kernel reports every file as ready.
	NoPoll bool
}

// A Volume is an inode of /dc/data that a task has mounted. Its shim looks it up by Name in the root.
type Volume struct {
	Name          string
	Ino           uint64
	Dir, ReadOnly bool
}

// WithGuestFence puts the changes of ctx under the Fence of the calling task, if it has one.
func WithGuestFence(ctx context.Context) context.Context {
	if v, ok := ctx.Value(visitKey{}).(visit); ok && v.door.guest != nil && !v.door.guest.Fence.IsZero() {
		return dc.WithFence(ctx, v.door.guest.Fence)
	}
	return ctx
}

// NewGuestDoor makes the door of a task's connection.
func NewGuestDoor(node dc.NodeID, log *slog.Logger, g *Guest) *Door {
	d := NewDoor(node, log)
	d.guest = g
	d.SetLease(g.Lease)
	return d
}

// Granted says dc.Denied if the caller is a task that may not change all below a path; "" is the root. It is for files through which others are reached.
func Granted(ctx context.Context, path string) error { return granted(ctx, path, true) }

// GrantedToRead is [Granted] for a path that is only read.
func GrantedToRead(ctx context.Context, path string) error { return granted(ctx, path, false) }

func granted(ctx context.Context, path string, write bool) error {
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || v.door.guest == nil || len(v.door.guest.Grants) == 0 {
		return nil
	}
	for grant, writable := range v.door.guest.Grants {
		if (writable || !write) && strings.HasPrefix(path+"/", grant+"/") {
			return nil
		}
	}
	if write && granted(ctx, path, false) == nil {
		return dc.Errorf(dc.Denied, "", "", "/dc/%s is read-only in the mounts of job %s", path, v.door.guest.Job)
	}
	return dc.Errorf(dc.Denied, "", "", "/dc/%s is outside the mounts of job %s", path, v.door.guest.Job)
}

// WithinGrants has the services keep the principal of ctx to the grants of the calling task. It is for paths that the
// daemon follows for a task, whose own connection otherwise enforces them.
func WithinGrants(ctx context.Context) context.Context {
	v, ok := ctx.Value(visitKey{}).(visit)
	if !ok || v.door.guest == nil || len(v.door.guest.Grants) == 0 {
		return ctx
	}
	p, _ := dc.PrincipalOf(ctx)
	via := dc.Delegation{Subject: p.UID}
	if p.Via != nil {
		via = *p.Via
	}
	via.Narrowed, via.Only, p.Via = true, work.Grants(v.door.guest.Grants), &via
	return dc.WithPrincipal(ctx, p)
}

// FirstNumber is where to begin to number nodes and handles: above all that an earlier daemon has given out on a connection which is still there.
func FirstNumber() uint64 { return uint64(leaseclock.Now()) }

// Privileged tells whether the kernel lets the caller pass over the modes and owners of all files: whether it has CAP_DAC_OVERRIDE and CAP_FOWNER in
// the daemon's user namespace (capabilities(7)). A task has not, nor has a process that the daemon cannot see.
// Capabilities do not count for root while it is logged in as another user, or needs a login and has none.
func Privileged(ctx context.Context) bool {
	const want = 1<<unix.CAP_DAC_OVERRIDE | 1<<unix.CAP_FOWNER
	v, ok := ctx.Value(visitKey{}).(visit)
	if p, _ := dc.PrincipalOf(ctx); !ok || v.door.guest != nil || unchecked(p) || anonymous(p) {
		return false
	}
	has, known := caller.StatusOf(v.pid).Capabilities()
	return known && has&want == want && caller.SharesUserNamespace(v.pid) == caller.Yes
}

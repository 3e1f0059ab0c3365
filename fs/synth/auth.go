package synth

import (
	"context"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// Auth knows who is logged in on a node and what the policy allows (docs/design/auth.md). Paths are below /dc.
type Auth interface {
	// Identify returns whom a local caller or a task speaks for. Groups is not nil if it comes from a user's record.
	Identify(p dc.Principal) dc.Principal
	// Authorize returns nil if p may do verb with path. dc.VerbUse asks only whether p may use the cluster at all.
	Authorize(p dc.Principal, verb dc.Verb, path string) error
	// AuthorizeBelow also fails if anything below path is denied.
	AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error
	// Generation changes whenever one of these answers may have changed.
	Generation() uint64
	// Changed returns a channel that is closed at the next change of the generation.
	Changed() <-chan struct{}
}

// AuthConfig is how a [Door] identifies and authorizes callers. With the zero value it believes the kernel's uids.
type AuthConfig struct {
	Auth Auth
	// HostTask returns the task that a thread on the node's own mount belongs to, or nil. Optional.
	HostTask func(pid uint32) *Guest
	Worker   bool // the node is a worker
	// HostLease returns nil unless such a thread belongs to a task that outlives its lease. See [Door.SetLease] for the
	// deadline. Optional.
	HostLease func(pid uint32) (deadline func() time.Duration)
}

// SetAuth must be called before the first request.
func (d *Door) SetAuth(cfg AuthConfig) { d.auth = cfg }

// Worker tells whether the node is a worker, whose daemon has no rights to files of its own.
func (d *Door) Worker() bool { return d.auth.Worker }

// Own makes the requests of one of the daemon's threads the daemon's, whoever is logged in with its uid.
func (d *Door) Own(thread uint32) {
	for thread != 0 {
		old, threads := d.own.Load(), []uint32{thread}
		if old != nil {
			threads = append(threads, *old...)
		}
		if d.own.CompareAndSwap(old, &threads) {
			return
		}
	}
}

// Disown undoes [Door.Own], before the thread's id can be given to another.
func (d *Door) Disown(thread uint32) {
	for old := d.own.Load(); old != nil; old = d.own.Load() {
		threads := slices.DeleteFunc(slices.Clone(*old), func(t uint32) bool { return t == thread })
		if d.own.CompareAndSwap(old, &threads) {
			return
		}
	}
}

// Principal is who a request speaks for.
func (d *Door) Principal(h *fuse.InHeader) dc.Principal { return d.identify(d.caller(h)) }

// caller is the local user or the task that made a request, before logins are looked at.
func (d *Door) caller(h *fuse.InHeader) dc.Principal {
	p := dc.Principal{UID: h.Uid, GID: h.Gid, Node: d.node, PID: h.Pid, Command: d.names.of(h.Pid)}
	g := d.guest
	if g == nil && d.auth.HostTask != nil {
		switch task := d.auth.HostTask(h.Pid); {
		case task == nil:
		case task.UID == h.Uid:
			g, p.Groups = task, []uint32{}
		case task.UID == 0 && task.Via != nil && !d.auth.Worker:
			// A file server has called setfsuid. The kernel checks modes for that uid, so the policy must too.
			via := *task.Via
			via.Subject, via.Admin = h.Uid, false
			p.Job, p.Via = task.Job, &via
		}
	}
	if g != nil {
		p.UID, p.GID, p.Job, p.Via = g.UID, g.GID, g.Job, g.Via
		if g.Groups != nil {
			p.Groups = g.Groups
		}
		if d.guest == nil && g.UID == 0 && h.Gid == dc.UnauditedGID {
			p.GID = h.Gid
		}
	}
	return p
}

func (d *Door) identify(caller dc.Principal) dc.Principal {
	if d.auth.Auth == nil {
		return caller
	}
	if own := d.own.Load(); own != nil && slices.Contains(*own, caller.PID) {
		p := dc.System(d.node)
		p.PID = caller.PID
		return p
	}
	return d.auth.Auth.Identify(caller)
}

func (d *Door) generation() uint64 {
	if d.auth.Auth == nil {
		return 0
	}
	return d.auth.Auth.Generation()
}

// Authorize asks the mount's [Auth] whether the caller may do verb with a path below /dc.
func Authorize(ctx context.Context, verb dc.Verb, path string) error {
	v, _ := ctx.Value(visitKey{}).(visit)
	if v.door == nil || v.door.auth.Auth == nil {
		return nil
	}
	p, _ := dc.PrincipalOf(ctx)
	return v.door.auth.Auth.Authorize(p, verb, path)
}

// AuthorizeBelow is [Authorize] for all that is under path.
func AuthorizeBelow(ctx context.Context, verb dc.Verb, path string) error {
	v, _ := ctx.Value(visitKey{}).(visit)
	if v.door == nil || v.door.auth.Auth == nil {
		return nil
	}
	p, _ := dc.PrincipalOf(ctx)
	return v.door.auth.Auth.AuthorizeBelow(p, verb, path)
}

// An Administration is an [Auth] that can tell who has admin on a path, without recording a refusal.
type Administration interface {
	Administers(p dc.Principal, path string) bool
}

func administers(ctx context.Context, p dc.Principal, path string) bool {
	v, _ := ctx.Value(visitKey{}).(visit)
	if v.door == nil {
		return false
	}
	a, ok := v.door.auth.Auth.(Administration)
	return ok && a.Administers(p, path)
}

// LocalUID returns the caller's uid on this machine. It is not the principal's if root is logged in as another user.
func LocalUID(ctx context.Context) uint32 {
	if v, ok := ctx.Value(visitKey{}).(visit); ok && v.door.guest == nil {
		return v.uid
	}
	p, _ := dc.PrincipalOf(ctx)
	return p.UID
}

// AsNode gives ctx the daemon's principal, for a step of a permitted operation that the caller could not ask for
// directly. On a worker the caller stays, since the cluster would refuse the daemon.
func AsNode(ctx context.Context) context.Context {
	if v, ok := ctx.Value(visitKey{}).(visit); ok && v.door.Worker() {
		return ctx
	}
	p, _ := dc.PrincipalOf(ctx)
	return dc.WithPrincipal(ctx, dc.System(p.Node))
}

// AsOpener gives the ctx of a request on a handle the principal that opened the handle. If that user has logged in
// again since, the new login counts.
func AsOpener(ctx context.Context, opener dc.Principal) context.Context {
	if now, ok := dc.PrincipalOf(ctx); ok && now.UID == opener.UID {
		opener.Via = now.Via
	}
	return dc.WithPrincipal(ctx, opener)
}

func anonymous(p dc.Principal) bool { return p.Via != nil && p.Via.Anonymous }
func believed(p dc.Principal) bool  { return p.Via == nil || p.Via.Believed }
func unchecked(p dc.Principal) bool { return p.Via != nil && p.Via.Unchecked }

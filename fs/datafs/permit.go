package datafs

import (
	"context"
	"strings"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
)

// treeName is the path of the root directory in the policy.
const treeName = "data"

// Auth is this node's copy of the policy and of its logins. cache.Cache is one.
type Auth interface {
	Rules() *policy.Rules
	Authorize(p dc.Principal, verb dc.Verb, path string) error
}

// Permits judges uses of inodes, whose paths only the leaders know. client.Data is one.
type Permits interface {
	Permit(ctx context.Context, a file.Access) (path string, err error)
}

// admit refuses a caller who needs a login and has no valid one.
func (s *shared) admit(ctx context.Context) error {
	if s.cfg.Auth == nil {
		return nil
	}
	who, _ := dc.PrincipalOf(ctx)
	if who.Daemon() {
		return nil
	}
	return s.cfg.Auth.Authorize(who, dc.VerbUse, treeName)
}

// restricted tells whether who may be refused something that the kernel has allowed.
func (s *shared) restricted(who dc.Principal) bool {
	if s.cfg.Auth == nil || who.Daemon() {
		return false
	}
	return who.Via != nil && who.Via.Unchecked || !s.cfg.Auth.Rules().Free(who, treeName)
}

// permit must come before whatever the service may answer from memory. It asks the leader about a restricted caller.
func (s *shared) permit(ctx context.Context, a file.Access) error {
	who, _ := dc.PrincipalOf(ctx)
	if !s.restricted(who) {
		return nil
	}
	permits := s.permits
	if permits == nil {
		return dc.Errorf(dc.Denied, "", a.Ino.String(), "the service cannot check the policy")
	}
	path, err := permits.Permit(ctx, a)
	if err != nil || path == "" {
		return err
	}
	for _, verb := range a.Want.Verbs() { // this node may have heard of a new rule before the leader
		if err := s.cfg.Auth.Authorize(who, verb, path); err != nil {
			return err
		}
	}
	return nil
}

// permitSearch must come before a lookup in dir. It asks the leader about a caller whom no kernel has checked.
func (s *shared) permitSearch(ctx context.Context, dir file.Ino) error {
	if who, _ := dc.PrincipalOf(ctx); who.Via == nil || !who.Via.Unchecked {
		return nil
	}
	return s.permit(ctx, file.Access{Ino: dir, Name: "."})
}

// An opener is who has opened a file or directory, and for what.
type opener struct {
	*synth.Opener
	door   *synth.Door
	header fuse.InHeader
	access file.Access // checked again whenever the policy or a login has changed
}

// newOpener checks an open. The caller calls opened before the handle is used.
func (f *FS) newOpener(ctx context.Context, in *fuse.InHeader, a file.Access) (o *opener, err error) {
	o = &opener{door: f.door, header: *in, access: a}
	o.Opener, err = f.door.NewOpener(ctx, func(ctx context.Context) error {
		if err := f.admit(ctx); err != nil {
			return err
		}
		return f.permit(f.withGroups(ctx), o.access)
	})
	return o, err
}

// opened notes which inode has been opened.
func (o *opener) opened(ino file.Ino) {
	o.access = file.Access{Ino: ino, Want: o.access.Want | file.AsOpen}
}

// principal is who the opener is now, for work that no request has asked for. ok is false after a logout.
func (o *opener) principal() (p dc.Principal, ok bool) {
	p = o.door.Principal(&o.header)
	return p, p.Via == nil || !p.Via.Anonymous
}

// through makes the ctx of a request on a handle, which acts as its opener. stop must be called also after an error.
func (f *FS) through(
	o *opener, cancel <-chan struct{}, in *fuse.InHeader, timeout time.Duration,
) (_ context.Context, stop context.CancelFunc, refused error) {
	ctx, stop, refused := o.Context(cancel, in, timeout)
	return f.prepare(ctx, in), stop, refused
}

// beginOn is begin for a request on a handle.
func (f *FS) beginOn(
	o *opener, cancel <-chan struct{}, in *fuse.InHeader,
) (context.Context, context.CancelFunc, error) {
	f.recent.drop(in.Pid)
	return f.through(o, cancel, in, f.patience())
}

// finishing makes the ctx of a request that publishes earlier writes or releases something. A logout does not stop it.
func (f *FS) finishing(o *opener, in *fuse.InHeader) (context.Context, context.CancelFunc) {
	ctx, stop := o.Cleanup(in)
	return f.prepare(ctx, in), stop
}

// writerLocked is who the unpublished writes are committed as. A writer who has logged in again goes on under the new
// login.
func (n *inode) writerLocked() dc.Principal {
	by := n.writes.Author()
	if was := by.Who; by.Open != nil && was.Via != nil && was.Via.Login != 0 {
		if now, ok := by.Open.principal(); ok && now.UID == was.UID && now.Groups != nil {
			return now
		}
	}
	return by.Who
}

// mayBeRefused tells whether a commit by who can be refused although the file was opened for writing.
func (s *shared) mayBeRefused(who dc.Principal) bool { return s.cfg.Worker || s.restricted(who) }

// joinsLocked tells whether a write can be committed along with those that wait. One user's writes must not be lost
// because another's are refused.
func (n *inode) joinsLocked(who dc.Principal, h *handle) bool {
	by := n.writes.Author()
	if n.writes.Bytes() == 0 || h.by == by.Open || !n.fs.mayBeRefused(who) && !n.fs.mayBeRefused(by.Who) {
		return true
	}
	return who.Identity() == by.Who.Identity()
}

// asUser gives ctx the principal of somebody who uses the file, if this node is a worker, whose daemon has no rights
// of its own. ok is false if there is none.
func (n *inode) asUser(ctx context.Context) (_ context.Context, ok bool) {
	if !n.fs.cfg.Worker {
		return ctx, true
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for h := range n.users {
		if p, ok := h.by.principal(); ok {
			return dc.WithPrincipal(ctx, p), true
		}
	}
	for h := range n.cachedHandles {
		if p, ok := h.by.principal(); ok {
			return dc.WithPrincipal(ctx, p), true
		}
	}
	if o := n.pagedBy.Load(); o != nil {
		if p, ok := o.principal(); ok {
			return dc.WithPrincipal(ctx, p), true
		}
	}
	return ctx, false
}

// statRoot answers also a caller who is not logged in: `ls -l /dc` must work, and a lookup that fails has the kernel
// forget the whole tree for all users.
func (f *FS) statRoot(ctx context.Context) (file.Attr, error) {
	a, err := f.cfg.Service.Stat(dc.WithPrincipal(ctx, dc.System(f.cfg.Node)), file.Root, 0)
	if f.cfg.Worker && dc.KindOf(err) == dc.Denied { // nobody uses this node
		return file.Attr{Ino: file.Root, Mode: file.Dir | 0o1777, Nlink: 2, Parent: file.Root}, nil
	}
	return a, err
}

// describesAccess tells whether `ls -l` asks for this attribute along with the mode.
func describesAccess(name string) bool {
	return strings.HasPrefix(name, systemACL) || name == "security.selinux"
}

// xattrOfRoot is to such an attribute what statRoot is to the mode.
func (f *FS) xattrOfRoot(ctx context.Context, name string) ([]byte, error) {
	return f.cfg.Service.Xattr(dc.WithPrincipal(ctx, dc.System(f.cfg.Node)), file.Root, name)
}

package synth

import (
	"context"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// What a node can tell about how the policy applies to it, each optional.
type (
	// A PathMapper is a Dir whose entries are other names of something, such as a row's past. PolicyPath returns the
	// path below /dc by which the policy knows an entry.
	PathMapper interface {
		PolicyPath(name string) string
	}
	// A SelfGuarded file takes requests that name other paths, which its service judges one by one. Whoever may use the
	// cluster may open it.
	SelfGuarded interface {
		SelfGuarded() bool
	}
)

// Public is a directory that the policy does not apply to. It does apply to what is in it.
func Public(d Dir) Dir { return publicDir{d} }

type publicDir struct{ Dir }

// A place is where a node is for the policy. Keys will not do: they have ids in the place of names.
type place struct {
	path string // below /dc
	// unknown says that the node is somewhere below path, and that only its service knows where.
	unknown bool
	route   *route // by which the next daemon finds the node again
}

// A target is a node with its place. The node is nil for a file that is about to be created.
type target struct {
	Node
	place
}

// child is the place of an entry of a directory.
func (t target) child(name string) place {
	p := t.policyChild(name)
	p.route = &route{parent: t.route, name: name}
	return p
}

func (t target) policyChild(name string) place {
	switch m, maps := t.Node.(PathMapper); {
	case t.unknown:
		return t.place
	case maps:
		return place{path: m.PolicyPath(name)}
	case t.path == "":
		return place{path: strings.Trim(name, "/")} // a task's root has the whole tree under the name "/"
	}
	return place{path: t.path + "/" + name}
}

// known returns what the kernel means by an id. The node is nil if only an earlier daemon has looked it up.
func (s *Server) known(id uint64) (t target, key string, ok bool) {
	if id == RootID {
		return target{Node: s.root}, s.root.Key(), true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	e, ok := s.nodes[id]
	if !ok {
		return target{}, "", false
	}
	return target{e.node, e.place}, e.key, true
}

// target returns the node with an id, for the request h.
func (s *Server) target(h *fuse.InHeader, id uint64) (target, fuse.Status) {
	if st := s.awaitHandlesOf(h, id); st != fuse.OK {
		return target{}, st
	}
	t, _, ok := s.known(id)
	if ok && t.Node != nil {
		return t, fuse.OK
	}
	if st := s.outcome(nil, h, id); st != fuse.OK {
		return target{}, st
	}
	ctx, done := s.door.Context(nil, h, dc.OpTimeout)
	defer done()
	t, err := s.findAgain(ctx, id)
	if dc.KindOf(err) == dc.Stale { // the kernel looks the path up again, if it has one
		s.expectRepeat(h.Pid, "")
		return t, fuse.Status(Errno(dc.Stale))
	}
	return t, s.door.Status(ctx, err)
}

// open tells whether everybody may read and write the place: it is /dc, or in /dc/.dc, which explains refusals.
func (p place) open() bool {
	return p.path == "" || p.path == ".dc" || strings.HasPrefix(p.path, ".dc/")
}

// allows checks the lease of a task and the policy.
func (d *Door) allows(ctx context.Context, op string, at place, want dc.Right, below bool) error {
	if err := d.checkLease(threadOf(ctx), want); err != nil && !at.open() {
		return refusal(err, op, at.path)
	}
	return d.policyAllows(ctx, op, at, want, below)
}

// policyAllows asks the policy for the verbs that stand for want.
func (d *Door) policyAllows(ctx context.Context, op string, at place, want dc.Right, below bool) error {
	if d.auth.Auth == nil || at.open() {
		return nil
	}
	p, _ := dc.PrincipalOf(ctx)
	authorize := Auth.Authorize
	if below {
		authorize = Auth.AuthorizeBelow
	}
	if at.unknown || want == 0 {
		return refusal(d.auth.Auth.Authorize(p, dc.VerbUse, at.path), op, at.path)
	}
	for i, verb := range [...]dc.Verb{dc.VerbRead, dc.VerbWrite, dc.VerbExec} {
		if want&[...]dc.Right{dc.MayRead, dc.MayWrite, dc.MaySearch}[i] != 0 {
			if err := authorize(d.auth.Auth, p, verb, at.path); err != nil {
				return refusal(err, op, at.path)
			}
		}
	}
	return nil
}

// refusal names the operation in an error of [Auth], which may name the path already.
func refusal(err error, op, path string) error {
	if e, ok := err.(*dc.Error); ok && e.Op == "" {
		return &dc.Error{Op: op, Path: path, Kind: e.Kind, Err: e.Err}
	}
	return dc.Wrap(err, op, path)
}

// checkMode checks a node's mode for a caller whose kernel has not: root, logged in as another user.
func checkMode(ctx context.Context, op string, t target, want dc.Right) error {
	p, _ := dc.PrincipalOf(ctx)
	if !unchecked(p) {
		return nil
	}
	perm, err := permOf(ctx, t.Node)
	if err != nil || p.May(perm, want) {
		return err
	}
	return p.Refuse(op, t.path, perm, want)
}

func permOf(ctx context.Context, n Node) (dc.Perm, error) {
	a, err := n.Attr(ctx)
	return dc.Perm{UID: a.UID, GID: a.GID, Mode: a.Mode & 0o7777}, err
}

// may checks one use of a node.
func (s *Server) may(ctx context.Context, op string, t target, want dc.Right) error {
	if err := s.door.allows(ctx, op, t.place, want, false); err != nil {
		return err
	}
	return checkMode(ctx, op, t, want)
}

// mayLookUp lets a caller without a login find the trees and the files for logging in. The policy hides no names that
// a caller knows already.
func (s *Server) mayLookUp(ctx context.Context, dir target, name string) error {
	if p, _ := dc.PrincipalOf(ctx); anonymous(p) && dir.path != "auth" && !dir.open() {
		return s.door.allows(ctx, "lookup", dir.child(name), 0, false)
	}
	if s.door.hasDisabled() && dir.path != "auth" && !dir.open() { // the answer could come from the node's cache
		if err := s.door.policyAllows(ctx, "lookup", dir.child(name), 0, false); err != nil {
			return err
		}
	}
	return checkMode(ctx, "lookup", dir, dc.MaySearch)
}

// mayOpen checks an open with the flags of open(2), and returns what repeats the check.
func (s *Server) mayOpen(ctx context.Context, t target, flags uint32) (*Opener, error) {
	want := rightsToOpen(flags)
	if flags&openToExecute != 0 {
		want = dc.MaySearch
	}
	if t.path == "auth/login" { // it is open to everybody, and must answer the request that changes who its opener is
		o, _ := s.door.uncheckedOpener(ctx)
		return o, nil
	}
	asked := want
	if q, ok := t.Node.(Questioner); ok && q.Question() {
		asked = dc.MayRead
	}
	if g, ok := t.Node.(SelfGuarded); ok && g.SelfGuarded() {
		asked = 0
	}
	at := t.place
	if _, ok := t.Node.(publicDir); ok {
		at = place{}
	}
	changes := want & dc.MayWrite
	if at.open() || asked == dc.MayRead {
		changes = 0
	}
	resumes := resumesOpener(ctx)
	if err := s.door.checkLease(threadOf(ctx), changes); err != nil && !resumes {
		return nil, refusal(err, "open", at.path)
	}
	o, err := s.door.NewOpener(ctx, func(ctx context.Context) error {
		return s.door.policyAllows(ctx, "open", at, asked, false)
	})
	if err == nil {
		o.changes, o.lease = changes, s.door.hostLease(threadOf(ctx), changes)
		o.taskKnown = !resumes
	}
	if err == nil && t.Node != nil && !resumes {
		err = checkMode(ctx, "open", t, want)
	}
	return o, err
}

// mayChange checks that the caller may make or remove an entry of a directory.
func (s *Server) mayChange(ctx context.Context, op string, dir target, name string) error {
	if err := s.door.allows(ctx, op, dir.child(name), dc.MayWrite, false); err != nil {
		return err
	}
	return checkMode(ctx, op, dir, dc.MayWrite|dc.MaySearch)
}

// mayRename keeps a rename from moving anything out from under a deny rule, or under one.
func (s *Server) mayRename(ctx context.Context, from target, name string, to target, newName string) error {
	if err := s.door.allows(ctx, "rename", from.child(name), dc.MayRead|dc.MayWrite, true); err != nil {
		return err
	}
	if err := s.door.allows(ctx, "rename", to.child(newName), dc.MayWrite, true); err != nil {
		return err
	}
	return checkMode(ctx, "rename", to, dc.MayWrite|dc.MaySearch)
}

// maySetAttr checks a truncation, chmod, chown or utimes by name.
func (s *Server) maySetAttr(ctx context.Context, t target, valid uint32) error {
	if err := s.door.allows(ctx, "setattr", t.place, dc.MayWrite, false); err != nil {
		return err
	}
	p, _ := dc.PrincipalOf(ctx)
	if !unchecked(p) {
		return nil
	}
	perm, err := permOf(ctx, t.Node)
	givenTime := valid&fuse.FATTR_MTIME != 0 && valid&(fuse.FATTR_MTIME_NOW|fuse.FATTR_SIZE) == 0
	switch {
	case err != nil:
		return err
	case !p.Owns(perm) && (givenTime || valid&(fuse.FATTR_MODE|fuse.FATTR_UID|fuse.FATTR_GID) != 0):
		return dc.Errorf(dc.NotOwner, "setattr", t.path,
			"only its owner (uid %d) and root may change its mode, owner or times", perm.UID)
	case !p.May(perm, dc.MayWrite) && (!p.Owns(perm) || valid&fuse.FATTR_SIZE != 0):
		return p.Refuse("setattr", t.path, perm, dc.MayWrite)
	}
	return nil
}

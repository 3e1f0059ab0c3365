package permit

import (
	"context"

	"missingos/fs/datafs/internal/service"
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

// A Checker applies the policy to the principals of contexts.
type Checker struct {
	auth    Auth // nil: everybody may do everything
	permits service.Permits
	reads   service.ReadPermitter
}

// New makes the Checker of a node. auth may be nil.
func New(auth Auth, has service.Features) *Checker {
	return &Checker{auth, has.Permits, has.ReadPermitter}
}

// Admit refuses a caller who needs a login and has no valid one.
func (c *Checker) Admit(ctx context.Context) error {
	if c.auth == nil {
		return nil
	}
	who, _ := dc.PrincipalOf(ctx)
	if who.Daemon() {
		return nil
	}
	return c.auth.Authorize(who, dc.VerbUse, treeName)
}

// Restricted tells whether who may be refused something that the kernel has allowed.
func (c *Checker) Restricted(who dc.Principal) bool {
	if c.auth == nil || who.Daemon() {
		return false
	}
	return who.Via != nil && who.Via.Unchecked || !c.auth.Rules().Free(who, treeName)
}

// Permit must come before whatever the service may answer from memory. It asks the leader about a restricted caller.
func (c *Checker) Permit(ctx context.Context, a file.Access) error {
	who, _ := dc.PrincipalOf(ctx)
	if !c.Restricted(who) {
		return nil
	}
	if c.permits == nil {
		return dc.Errorf(dc.Denied, "", a.Ino.String(), "the service cannot check the policy")
	}
	path, err := c.permits.Permit(ctx, a)
	if err != nil || path == "" {
		return err
	}
	for _, verb := range a.Want.Verbs() { // this node may have heard of a new rule before the leader
		if err := c.auth.Authorize(who, verb, path); err != nil {
			return err
		}
	}
	return nil
}

// PermitSearch must come before a lookup in dir. It asks the leader about a caller whom no kernel has checked.
func (c *Checker) PermitSearch(ctx context.Context, dir file.Ino) error {
	if who, _ := dc.PrincipalOf(ctx); who.Via == nil || !who.Via.Unchecked {
		return nil
	}
	return c.Permit(ctx, file.Access{Ino: dir, Name: "."})
}

// PermitCached must come before a worker serves bytes that no store has checked for this reader.
func (c *Checker) PermitCached(ctx context.Context, ino file.Ino) error {
	if c.reads == nil || c.auth == nil {
		return nil // the daemon has both
	}
	return c.reads.PermitRead(ctx, file.Access{Ino: ino, Snapshot: file.SnapshotOf(ctx)}, c.auth.Rules())
}

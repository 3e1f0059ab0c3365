package synth

import (
	"context"
	"math"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// What the kernel may keep of synthetic directories (docs/design/synthetic.md#directories). It is never withdrawn.
const (
	kernelTTL = 100 * time.Millisecond
	// kernelMargin is by how much a lease must outlast the kernel's copy. The kernel counts from when the caller wakes.
	kernelMargin = 400 * time.Millisecond
	// KernelExpiry is how long after an answer the kernel has stopped using it.
	KernelExpiry = kernelTTL + kernelMargin
)

// Forever is the [Attr.Until] of a directory that never changes.
var Forever = time.Now().AddDate(100, 0, 0)

// ttl is for how long the kernel may keep the attributes.
func (a Attr) ttl() time.Duration {
	if left := time.Until(a.Until); a.IsDir && left > kernelMargin {
		return min(kernelTTL, left-kernelMargin)
	}
	return 0
}

// keepName lets the kernel keep a name in dir for as long as its attributes. All users share the kernel's names, so it
// keeps only those that [Server.mayLookUp] would refuse to nobody.
func (s *Server) keepName(ctx context.Context, dir target, out *fuse.EntryOut) {
	began, limit := time.Now(), kernelTTL
	if dir.path != "" {
		limit = s.searchableFor(ctx, dir)
	}
	ttl := max(0, out.AttrTimeout()-time.Since(began))
	out.SetAttrTimeout(ttl)
	out.SetEntryTimeout(min(ttl, limit))
}

// searchableFor is for how long the kernel may assume that everybody can look up names in dir.
func (s *Server) searchableFor(ctx context.Context, dir Node) time.Duration {
	if s.door.needsLogins() || s.door.hasDisabled() {
		return 0
	}
	a, err := dir.Attr(ctx)
	if err != nil || a.Mode&0o111 != 0o111 {
		return 0
	}
	return a.ttl()
}

// needsLogins tells whether callers of this mount can be anonymous. It asks about a uid that no user has.
func (d *Door) needsLogins() bool {
	return d.guest == nil && anonymous(d.identify(dc.Principal{UID: math.MaxUint32, Node: d.node}))
}

// hasDisabled tells whether some user is disabled.
func (d *Door) hasDisabled() bool {
	a, ok := d.auth.Auth.(interface{ HasDisabled() bool })
	return ok && a.HasDisabled()
}

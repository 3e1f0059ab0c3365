package fs

import (
	"slices"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/fs/synth"
)

// rootGroup is the group of the mount's root. Nobody is expected to have it; the id above it is dc.WebNobody.
const rootGroup = 1<<32 - 3

// A rootMode shows the root of one connection without rights for its group. Otherwise some kernels would ask for its
// access control list on each path of each user but the owner (docs/design/mount.md). The zero value is ready for use.
type rootMode struct {
	hasMember atomic.Bool // some caller has had rootGroup
}

// show changes the attributes that answer h, if they are the root's.
func (r *rootMode) show(h *fuse.InHeader, mode, gid *uint32) {
	if h.NodeId != synth.RootID {
		return
	}
	*gid = rootGroup
	if !r.needsGroupRights(h) {
		*mode &^= unix.S_IRWXG
	}
}

// needsGroupRights tells whether the mode must let the group in. The kernel asks for the mode again before it refuses
// a caller, so a member is always seen here first. From then on all callers get the rights: the kernel keeps one mode,
// and another caller's answer could replace the member's.
func (r *rootMode) needsGroupRights(h *fuse.InHeader) bool {
	if r.hasMember.Load() {
		return true
	}
	status := caller.StatusOf(h.Pid)
	if h.Gid == rootGroup || slices.Contains(status.Groups(), rootGroup) {
		r.hasMember.Store(true)
		return true
	}
	return status == nil // it may be a member, in another pid namespace
}

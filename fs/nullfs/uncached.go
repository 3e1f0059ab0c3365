package nullfs

import (
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// MountUncached is like Mount, but the kernel caches only directories. Every call on a file reaches the server, as
// it must for a value that other machines may change.
func MountUncached(path string) (unmount func() error, err error) {
	f := New(fuse.FUSE_ROOT_ID, time.Minute)
	f.uncached = true
	return mount(grantingLocks{f}, path, true)
}

// lifetime returns how long the kernel may cache the name and the attributes of n.
func (f *FS) lifetime(n *inode) time.Duration {
	if f.uncached && n.children == nil {
		return 0
	}
	return f.ttl
}

// grantingLocks grants every lock, and so excludes nobody.
type grantingLocks struct{ *FS }

func (grantingLocks) SetLk(<-chan struct{}, *fuse.LkIn) fuse.Status  { return fuse.OK }
func (grantingLocks) SetLkw(<-chan struct{}, *fuse.LkIn) fuse.Status { return fuse.OK }

package datafs

import (
	"maps"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/locktable"
	"missingos/fs/synth"
	"missingos/srv/dc/file"
)

// A lockLister is a [Locker] that tells what this node holds.
type lockLister interface {
	HeldLocks(file.Ino) []file.Lock
}

// WantedLock translates a request for a lock.
func (f *FS) WantedLock(in *fuse.LkIn) synth.ClusterLock { return clusterLock(f.lockOf(in)) }

// OpenFiles lists this connection's handles of files that have been locked. It does not block.
func (f *FS) OpenFiles() (files []synth.OpenFile) {
	lister := f.lockLister
	if lister == nil {
		return nil
	}
	f.mu.Lock()
	handles := maps.Clone(f.handles)
	f.mu.Unlock()
	held := map[*inode]map[*handle][]synth.ClusterLock{}
	for _, h := range handles {
		n := h.inode
		if !n.locked.Load() {
			continue
		}
		if held[n] == nil {
			held[n] = n.byHandle(lister.HeldLocks(n.ino))
		}
		files = append(files, synth.OpenFile{
			Inode: uint64(n.ino), Opener: h.opener(), Locker: h.locker.Load(), Locks: held[n][h],
		})
	}
	return files
}

// byHandle groups locks by the handle through which their owner locked last. It gives up if the owners are in use,
// which can last as long as a commit.
func (n *inode) byHandle(locks []file.Lock) map[*handle][]synth.ClusterLock {
	select {
	case n.locking <- struct{}{}:
		defer func() { <-n.locking }()
	default:
		return nil
	}
	held := map[*handle][]synth.ClusterLock{}
	for _, l := range locks {
		h := n.owners[n.allOf(l.Owner, l.Flock)]
		held[h] = append(held[h], clusterLock(l))
	}
	return held
}

func clusterLock(l file.Lock) synth.ClusterLock {
	return synth.ClusterLock{
		ID: synth.LockID{Ino: uint64(l.Ino), Flock: l.Flock},
		Lock: locktable.Lock{
			Start: l.Start, End: l.End, Exclusive: l.Exclusive, Flock: l.Flock, Owner: l.Owner, PID: l.PID,
		},
	}
}

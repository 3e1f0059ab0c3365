package synth

import (
	"maps"
	"math"
	"slices"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/locktable"
)

// A LockID names a lock in the whole cluster.
type LockID struct {
	Name   string // in the lock store, for a file of /dc/lock or a row
	RowKey string
	Ino    uint64 // for a file of /dc/data
	Flock  bool   // for a file of /dc/data, whose flock(2) and fcntl(2) locks ignore each other
}

// A ClusterLock is a part of a lock that a process holds or wants.
type ClusterLock struct {
	ID LockID
	locktable.Lock
}

// A LockReporter is a [Handle] whose locks hold in the whole cluster. Its methods do not block.
type LockReporter interface {
	// WantedLock translates a request.
	WantedLock(locktable.Lock) ClusterLock
	// HeldLocks lists what has been granted through this handle.
	HeldLocks() []ClusterLock
}

// An OpenFile is a handle with the locks that are held through it.
type OpenFile struct {
	Inode  uint64
	Opener uint32 // a thread
	Locker uint32 // see [LockingThread]
	Locks  []ClusterLock
}

// SeveralThreads is the value of a [LockingThread] when more than one has taken fcntl(2) locks.
const SeveralThreads = math.MaxUint32

// A LockingThread remembers which thread has locked through a handle. It is 0 before the first lock.
type LockingThread struct{ atomic.Uint32 }

// Note records a request for a lock.
func (t *LockingThread) Note(in *fuse.LkIn) {
	switch last := t.Load(); {
	case last == in.Pid:
	case in.LkFlags&fuse.LK_FLOCK != 0:
		t.Store(in.Pid)
	case !t.CompareAndSwap(0, in.Pid):
		t.Store(SeveralThreads)
	}
}

// OpenFiles lists the handles that are a [LockReporter].
func (s *Server) OpenFiles() (files []OpenFile) {
	s.mu.Lock()
	handles := slices.Collect(maps.Values(s.handles))
	s.mu.Unlock()
	for _, o := range handles {
		if h, ok := o.h.(LockReporter); ok {
			files = append(files, OpenFile{inode(o.key), o.opener, o.locker.Load(), h.HeldLocks()})
		}
	}
	return files
}

// WantedLock translates a request. The ID is zero if the lock holds in this mount only.
func (s *Server) WantedLock(in *fuse.LkIn) ClusterLock {
	l, _ := LockOf(in)
	if o, ok := s.handle(in.Fh); ok {
		if h, ok := o.h.(LockReporter); ok {
			return h.WantedLock(l)
		}
	}
	return ClusterLock{Lock: l}
}

// NodePath returns the path below /dc by which the policy judges a node. It is empty if the mount does not know it.
func (s *Server) NodePath(id uint64) string {
	if t, _, _ := s.known(id); !t.unknown {
		return t.path
	}
	return ""
}

package node

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// startWait is how long a node that serves still counts as starting while it has not heard from the leader of meta.
const startWait = 5 * time.Second

// startingFile is locked while the daemon starts. It is always empty.
const startingFile = "starting"

// markStarting tells dcctl that a daemon is starting on dir, until done is called. The sign is a write lock (fcntl(2),
// open file description locks): any user can test for it, only the daemon's user can take it, and it ends with the
// process. Where it cannot be had, dcctl waits only as long as it does for no daemon at all.
// serving, which is called when all trees have started, leaves only the first byte locked.
func markStarting(dir string) (serving, done func()) {
	path := filepath.Join(dir, startingFile)
	_ = os.Remove(path) // any user may hold a read lock on the last run's file
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return func() {}, func() {}
	}
	_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	_ = f.Chmod(0o644)
	serving = func() { _ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK, Start: 1}) }
	return serving, sync.OnceFunc(func() {
		_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}) // a new child may share f
		_ = f.Close()
	})
}

// awaitMap returns when the leader of meta has confirmed the map and has heard who leads this node's groups, or after
// startWait.
func (n *Node) awaitMap(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	every(ctx, 20*time.Millisecond, func() {
		if n.directory.fresh(mapFreshness) && n.leadersReported.Load() {
			cancel()
		}
	})
}

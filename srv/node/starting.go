package node

import (
	"context"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// startWait is how long a node that serves still counts as starting while it has not heard from the leader of meta.
const startWait = 5 * time.Second

// markStarting tells dcctl that a daemon is starting on dir, until done is called. The sign is a read lock on the
// directory itself (fcntl(2), open file description locks): any user can test for it without taking it, and it ends
// with the process. Where it cannot be had, dcctl waits only as long as it does for no daemon at all.
func markStarting(dir string) (done func()) {
	d, err := os.Open(dir)
	if err != nil {
		return func() {}
	}
	_ = unix.FcntlFlock(d.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK})
	return sync.OnceFunc(func() {
		_ = unix.FcntlFlock(d.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK}) // a new child may share d
		_ = d.Close()
	})
}

// awaitMap returns when the leader of meta has confirmed the map, or after startWait.
func (n *Node) awaitMap(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	every(ctx, 20*time.Millisecond, func() {
		if n.directory.fresh(mapFreshness) {
			cancel()
		}
	})
}

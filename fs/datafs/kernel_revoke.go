package datafs

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc/file"
)

// kernelCaches passes the end of leases on to the caches of the node's mount and of its tasks' connections.
type kernelCaches struct {
	mu     sync.Mutex
	caches []*kernelCache // copied on change
}

var _ file.Keeper = (*kernelCaches)(nil)

// byKernel is the key under which the ctx of a request has the kernelCache of its connection.
type byKernel struct{}

// Attach lets the kernel cache answers, if it is recent enough. It must be called before the first request; Init does
// that. notify is fuse.Server.InodeNotify, inherited says that earlier daemons have served the connection, and crashed
// that one of them has not stopped cleanly.
func (f *FS) Attach(settings *fuse.InitIn, notify notifier, inherited, crashed bool) {
	k := f.kernel
	f.kernels.add(k)
	if settings.Minor < notifyMinor {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.notify, k.inherited, k.crashed = notify, inherited, crashed; inherited {
		k.openAt = f.started.Add(keptMost)
	}
	f.keeps.Store(true)
}

// AwaitExpiry blocks until the names that the kernel has cached so far have expired.
func (f *FS) AwaitExpiry() { time.Sleep(keptMost) }

func (c *kernelCaches) add(k *kernelCache) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.caches = append(slices.Clip(c.caches), k)
}

// remove forgets a connection that is no longer served.
func (c *kernelCaches) remove(k *kernelCache) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.caches = slices.DeleteFunc(slices.Clone(c.caches), func(other *kernelCache) bool { return other == k })
}

func (c *kernelCaches) all() []*kernelCache {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.caches
}

// Revoked implements file.Keeper.
func (c *kernelCaches) Revoked(inos []file.Ino) { c.Changing(context.Background(), inos) }

// RevokedAll implements file.Keeper.
func (c *kernelCaches) RevokedAll() {
	for _, k := range c.all() {
		k.revokeAll()
	}
}

// Changing implements file.Keeper. The kernel knows what a request does to the names of its own connection. For all
// other connections the change is a revocation.
func (c *kernelCaches) Changing(ctx context.Context, inos []file.Ino) {
	origin, _ := ctx.Value(byKernel{}).(*kernelCache)
	change, _ := ctx.Value(nameChangeKey{}).(*nameChange)
	for _, k := range c.all() {
		k.withdraw(func(now time.Time) {
			for _, ino := range inos {
				switch n := k.inodes[ino]; {
				case n == nil:
				case k != origin:
					k.loseLocked(ino, n, now)
				case change != nil && change.dir == ino:
					change.sendingLocked(n, now)
				default:
					k.disturbLocked(ino, n, now)
				}
			}
		})
	}
}

func (c *kernelCaches) stir(ino file.Ino) {
	for _, k := range c.all() {
		k.stir(ino)
	}
}

func (k *kernelCache) revokeAll() {
	k.withdraw(func(now time.Time) {
		for ino, n := range k.inodes {
			k.loseLocked(ino, n, now)
		}
	})
}

// invalidateLocked queues a notification if the kernel may have cached the attributes.
func (k *kernelCache) invalidateLocked(ino file.Ino, n *keptInode, now time.Time) {
	if now.Sub(n.promised) < keptMost {
		k.queue = append(k.queue, ino)
	}
	n.promised = time.Time{}
}

// withdraw runs fn under the lock, and blocks until all that is queued, also by others, is invalidated or has expired.
// Invalidating attributes takes no lock that a system call holds, so a request handler may call this.
func (k *kernelCache) withdraw(fn func(now time.Time)) {
	k.mu.Lock()
	fn(time.Now())
	queued := len(k.queue)+len(k.drops) > 0
	k.mu.Unlock()
	if queued {
		k.flush()
	}
}

// flush is the blocking part of withdraw.
func (k *kernelCache) flush() {
	k.sending.Lock()
	defer k.sending.Unlock()
	k.mu.Lock()
	inos, drops := k.queue, k.drops
	k.mu.Unlock()
	expiry := time.Now().Add(keptMost)
	for _, ino := range inos {
		for !k.invalidate(ino) && time.Now().Before(expiry) {
			time.Sleep(shutLook)
		}
	}
	for _, dropped := range drops {
		select {
		case <-dropped:
		case <-time.After(time.Until(expiry)): // checkListing takes over
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.queue, k.drops = k.queue[len(inos):], k.drops[len(drops):]
}

// invalidate sends one notification, and tells whether that was enough.
func (k *kernelCache) invalidate(ino file.Ino) bool {
	coming := k.isComing(ino)
	st := k.notify(uint64(ino), -1, 0) // no pages: dropping them waits for reads
	return st == fuse.OK || st == fuse.ENOENT && !coming
}

// isComing tells whether the kernel may yet make an inode from the answer to a LOOKUP that promises its attributes.
// Until then no notification finds it.
func (k *kernelCache) isComing(ino file.Ino) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.inFlightLocked(func(a answer) bool { return a.attr.Ino == ino && a.kept && a.dir != 0 })
}

package kernelcache

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc/file"
)

// A Set passes the end of leases on to the caches of the node's mount and of its tasks' connections.
type Set struct {
	mu     sync.Mutex
	caches []*Cache // copied on change
}

var _ file.Keeper = (*Set)(nil)

// byKernel is the key under which the ctx of a request has the Cache of its connection.
type byKernel struct{}

// WithOrigin marks the ctx of a request of k's connection; see [Set.Changing].
func (k *Cache) WithOrigin(ctx context.Context) context.Context {
	return context.WithValue(ctx, byKernel{}, k)
}

// Attach lets the kernel cache answers if it is recent enough, and tells whether it is. It must be called before the
// first request. inherited says that earlier daemons have served the connection until this one started, and crashed
// that one of them has not stopped cleanly.
func (k *Cache) Attach(settings *fuse.InitIn, notify Notifier, started time.Time, inherited, crashed bool) bool {
	if settings.Minor < notifyMinor {
		return false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.notify, k.inherited, k.crashed = notify, inherited, crashed; inherited {
		k.openAt = started.Add(KeptMost)
	}
	return true
}

// Add includes a connection that is about to be served.
func (c *Set) Add(k *Cache) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.caches = append(slices.Clip(c.caches), k)
}

// Remove forgets a connection that is no longer served.
func (c *Set) Remove(k *Cache) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.caches = slices.DeleteFunc(slices.Clone(c.caches), func(other *Cache) bool { return other == k })
}

func (c *Set) all() []*Cache {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.caches
}

// Revoked implements file.Keeper.
func (c *Set) Revoked(inos []file.Ino) { c.Changing(context.Background(), inos) }

// RevokedAll implements file.Keeper.
func (c *Set) RevokedAll() {
	for _, k := range c.all() {
		k.RevokeAll()
	}
}

// Changing implements file.Keeper. The kernel knows what a request does to the names of its own connection. For all
// other connections the change is a revocation.
func (c *Set) Changing(ctx context.Context, inos []file.Ino) {
	origin, _ := ctx.Value(byKernel{}).(*Cache)
	change, _ := ctx.Value(nameChangeKey{}).(*NameChange)
	for _, k := range c.all() {
		k.withdraw(func(now time.Time) {
			for _, ino := range inos {
				if k == origin && change != nil && k.long != nil {
					k.long.sendMove(ino, change.leaves)
				} else {
					k.loseLongLocked(ino)
				}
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

// RevokeLong withdraws the long entries of all connections.
func (c *Set) RevokeLong() {
	for _, k := range c.all() {
		k.RevokeLong()
	}
}

// Stir takes back the attributes and pages of a file that is about to change in ways that leases do not tell of.
func (c *Set) Stir(ino file.Ino) {
	for _, k := range c.all() {
		k.stir(ino)
	}
}

// RevokeAll takes back all that the kernel keeps.
func (k *Cache) RevokeAll() {
	k.withdraw(func(now time.Time) {
		if k.long != nil {
			k.long.loseAll()
		}
		for ino, n := range k.inodes {
			k.loseLocked(ino, n, now)
		}
	})
}

// invalidateLocked queues a notification if the kernel may have cached the attributes.
func (k *Cache) invalidateLocked(ino file.Ino, n *keptInode, now time.Time) {
	if now.Sub(n.promised) < KeptMost {
		k.queue = append(k.queue, ino)
	}
	n.promised = time.Time{}
}

// withdraw runs fn under the lock, and blocks until all that is queued, also by others, is invalidated or has expired.
// Invalidating attributes takes no lock that a system call holds, so a request handler may call this.
func (k *Cache) withdraw(fn func(now time.Time)) {
	k.mu.Lock()
	fn(time.Now())
	queued := len(k.queue)+len(k.drops)+len(k.unguard) > 0
	k.mu.Unlock()
	if queued {
		k.flush()
	}
}

// flush is the blocking part of withdraw.
func (k *Cache) flush() {
	k.sending.Lock()
	defer k.sending.Unlock()
	k.mu.Lock()
	inos, drops, unguard := k.queue, k.drops, k.unguard
	k.mu.Unlock()
	expiry := time.Now().Add(KeptMost)
	for _, ino := range inos {
		for !k.invalidate(ino) && time.Now().Before(expiry) {
			time.Sleep(shutLook)
		}
	}
	for _, dropped := range drops {
		select {
		case <-dropped:
		case <-time.After(time.Until(expiry)): // CheckListing takes over
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.queue, k.drops = k.queue[len(inos):], k.drops[len(drops):]
	k.unguardLocked(unguard)
	if k.unguard = k.unguard[len(unguard):]; len(k.unguard) == 0 {
		k.unguard = nil // or its array would keep the names
	}
}

// invalidate sends one notification, and tells whether that was enough.
func (k *Cache) invalidate(ino file.Ino) bool {
	coming := k.isComing(ino)
	st := k.notify(uint64(ino), -1, 0) // no pages: dropping them waits for reads
	return st == fuse.OK || st == fuse.ENOENT && !coming
}

// isComing tells whether the kernel may yet make an inode from the answer to a LOOKUP that promises its attributes.
// Until then no notification finds it.
func (k *Cache) isComing(ino file.Ino) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.inFlightLocked(func(a answer) bool { return a.attr.Ino == ino && a.kept && a.dir != 0 })
}

// Discard makes the kernel discard the attributes of ino in the answers to all requests that it has sent so far.
func (k *Cache) Discard(ino file.Ino) {
	k.withdraw(func(now time.Time) {
		k.loseLongLocked(ino)
		if n := k.inodes[ino]; n != nil {
			k.disturbLocked(ino, n, now)
		}
		k.queue = append(k.queue, ino)
	})
}

// Knows tells whether the kernel has an inode.
func (k *Cache) Knows(ino file.Ino) bool {
	k.mu.Lock()
	notify := k.notify
	k.mu.Unlock()
	return notify != nil && notify(uint64(ino), -1, 0) == fuse.OK
}

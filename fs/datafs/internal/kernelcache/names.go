package kernelcache

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc/file"
)

const (
	// uncachedMisses is how many lookups of absent names after a change of their directory are not cached. Programs
	// look a name up once or twice before they create it.
	uncachedMisses = 2
	maxAbsent      = 1024 // names of one directory that the kernel may keep as absent
)

// absentNames are the names of one directory that the kernel may keep as absent, each with the time of the answer.
// While any is in doubt, the directory's attributes are not cached, so every path through it comes to Doubted.
type absentNames struct {
	leased   map[string]time.Time // the directory's lease says that they are still absent
	doubted  map[string]time.Time // they may exist by now
	creating string               // by this kernel, which sends one change of a directory at a time
	lost     time.Time            // when the lease last ended under cached names
	pruned   time.Time
}

func (s *absentNames) inDoubt() bool { return s != nil && len(s.doubted) > 0 }

// doubtAll notes that the directory's lease has ended.
func (s *absentNames) doubtAll(now time.Time) {
	if s == nil {
		return
	}
	if s.prune(now); len(s.leased) > 0 {
		maps.Copy(s.doubted, s.leased)
		clear(s.leased)
		s.lost = now
	}
}

// prune forgets the names that have expired.
func (s *absentNames) prune(now time.Time) {
	expired := func(_ string, at time.Time) bool { return now.Sub(at) > KeptMost }
	maps.DeleteFunc(s.leased, expired)
	maps.DeleteFunc(s.doubted, expired)
	s.pruned = now
}

// PromiseAbsent gives the time to live of a name that a LOOKUP has not found.
func (k *Cache) PromiseAbsent(thread uint32, dir file.Ino, name string) time.Duration {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	d := k.inodeLocked(dir, now)
	if d == nil || thread == 0 || now.Sub(d.shutAt) < shutRest {
		return 0
	}
	if d.misses++; d.misses <= uncachedMisses || !k.leasedAbsent(dir, name) {
		return 0
	}
	if d.absent == nil {
		d.absent = &absentNames{leased: map[string]time.Time{}, doubted: map[string]time.Time{}}
	}
	s := d.absent
	if now.Sub(s.pruned) > KeptFor {
		s.prune(now)
	}
	if s.inDoubt() || now.Sub(s.lost) < shutRest || len(s.leased) >= maxAbsent {
		return 0
	}
	s.leased[name] = now
	k.answers[thread] = answer{dir: dir, at: now}
	return KeptFor
}

// leasedAbsent tells whether a name is absent under a lease that outlasts a cache entry.
func (k *Cache) leasedAbsent(dir file.Ino, name string) bool {
	ino, left := k.leases.LeasedName(dir, name)
	return ino == 0 && left >= KeptMost
}

// Doubted gives the absent names of a directory that are still in doubt. It gives none if the directory is shut.
func (k *Cache) Doubted(dir file.Ino) []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.inodes[dir]
	if d == nil || !d.absent.inDoubt() || d.shut {
		return nil
	}
	s, now := d.absent, time.Now()
	if s.prune(now); now.After(k.namesEndLocked(dir, d)) {
		clear(s.doubted)
	}
	for name, at := range s.doubted {
		if name != s.creating && k.leasedAbsent(dir, name) {
			s.leased[name] = at
			delete(s.doubted, name)
		}
	}
	return slices.Collect(maps.Keys(s.doubted))
}

// Refute shuts a directory because of a name that may exist. If this kernel is creating it, that ends the doubt sooner.
func (k *Cache) Refute(dir file.Ino, name string) {
	for creating := true; creating; {
		k.withdraw(func(now time.Time) {
			d := k.inodes[dir]
			cached := d != nil && d.absent != nil && now.Sub(d.absent.doubted[name]) < KeptMost
			if creating = cached && d.absent.creating == name; cached && !creating {
				k.shutLocked(dir, d, now)
			}
		})
		if creating {
			time.Sleep(shutLook)
		}
	}
}

// A NameChange is a request that creates, replaces or removes a name. If it succeeds, the kernel updates the name and
// invalidates the directory's times by itself, so the directory needs no notification.
type NameChange struct {
	kernel *Cache
	dir    file.Ino
	name   string

	long   *longEntries
	leaves []Place // the names that it removes or moves
	moves  []longMove
}

type nameChangeKey struct{}

// ChangeName begins a change, which must be made with the returned ctx, and then ended.
func (k *Cache) ChangeName(ctx context.Context, dir file.Ino, name string) (context.Context, *NameChange) {
	c := &NameChange{kernel: k, dir: dir, name: name}
	return context.WithValue(ctx, nameChangeKey{}, c), c
}

// sendingLocked is called before the change is sent. d is its directory.
func (c *NameChange) sendingLocked(d *keptInode, now time.Time) {
	k := c.kernel
	k.endListingLocked(d)
	d.misses = 0
	if s := d.absent; s != nil { // other nodes can see the name before this kernel does
		if at := s.leased[c.name]; now.Sub(at) < KeptMost {
			s.doubted[c.name] = at
		}
		delete(s.leased, c.name)
		s.creating = c.name
	}
	// Unlike a notification, the kernel's own invalidation does not discard answers that are in flight.
	if d.absent.inDoubt() || k.inFlightLocked(func(a answer) bool { return a.attr.Ino == c.dir && a.kept }) {
		k.invalidateLocked(c.dir, d, now)
	}
}

// End is called with the request's status, before that is sent.
func (c *NameChange) End(st *fuse.Status) {
	k := c.kernel
	k.withdraw(func(now time.Time) {
		c.endLongLocked()
		d := k.inodes[c.dir]
		if d == nil {
			return
		}
		if _, left := k.leases.Leased(c.dir); *st != fuse.OK || left <= 0 {
			k.invalidateLocked(c.dir, d, now)
		}
		s := d.absent
		if s == nil {
			return
		}
		s.creating = ""
		if _, doubted := s.doubted[c.name]; !doubted || *st != fuse.OK {
			return
		}
		// The name stays absent until the caller wakes. That is wrong only if somebody else changes the file before.
		if ino, left := k.leases.LeasedName(c.dir, c.name); ino != 0 && left >= KeptMost {
			if n := k.inodeLocked(ino, now); n != nil {
				n.created = keptName{c.dir, now}
				delete(s.doubted, c.name)
			}
		}
	})
}

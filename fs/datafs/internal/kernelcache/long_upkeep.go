package kernelcache

import (
	"slices"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// This file has the goroutines of a connection with long entries. None runs without them.

const (
	upkeepEvery = 200 * time.Millisecond
	sweepEvery  = 10 * time.Second
	// maxExpirers is for how many directories names are expired at a time, beyond those that somebody waits for.
	maxExpirers = 4

	blockedLook = 10 * time.Millisecond // how often an expiry is looked at that does not end
	// deadlockLooks in a row that find no reason for it make a deadlock. They are counted, since a clock would also run
	// while the daemon does not.
	deadlockLooks = 100
)

func (k *Cache) keepUpLocked() {
	if l := k.long; !l.keeping && l.count > 0 && l.life.Err() == nil {
		l.keeping = true
		l.workers.Go(func() { k.keepUp(l) })
	}
}

// keepUp watches the leases, and expires doubted names before anybody has to wait for that.
func (k *Cache) keepUp(l *longEntries) {
	tick := time.NewTicker(upkeepEvery)
	defer tick.Stop()
	for going := true; going; {
		select {
		case <-l.life.Done():
			return
		case <-tick.C:
			k.findTaken(l, 0)
		case <-l.wake:
		}
		k.withdraw(func(now time.Time) { k.tendLocked(now) })
		k.mu.Lock()
		if len(l.leases) == 0 && len(k.unguard) == 0 {
			l.link.GuardAfter(0)
		}
		going = l.count > 0 || len(k.unguard) > 0
		l.keeping = going
		k.mu.Unlock()
	}
}

func (k *Cache) tendLocked(now time.Time) {
	l := k.long
	if now.Sub(l.lastSweep) > sweepEvery {
		l.lastSweep = now
		l.sweep(now)
		l.gates.sweep(now)
	}
	k.checkLeasesLocked()
	for dir := range l.closed {
		if len(l.expirers) >= maxExpirers {
			break
		}
		k.expireLocked(dir)
	}
}

// findTaken finds out which answers the kernel has taken in, of those about names in dir, or of all if that is 0.
func (k *Cache) findTaken(l *longEntries, dir file.Ino) {
	asked := map[uint32]*flight{}
	k.mu.Lock()
	for thread, f := range l.flights {
		if dir == 0 || slices.ContainsFunc(f.of, func(n *longName) bool { return n.Dir == dir }) {
			asked[thread] = f
		}
	}
	k.mu.Unlock()
	for thread, f := range asked {
		if !l.link.HasTaken(thread, f.request) {
			continue
		}
		k.mu.Lock()
		if l.flights[thread] == f {
			l.taken(thread, time.Now())
		}
		k.mu.Unlock()
	}
}

func (k *Cache) expireLocked(dir file.Ino) {
	if l := k.long; !l.expirers[dir] && l.life.Err() == nil {
		l.expirers[dir] = true
		l.workers.Go(func() { k.expireAll(l, dir) })
	}
}

// expireAll expires the doubted names of a directory, and then opens its gate.
func (k *Cache) expireAll(l *longEntries, dir file.Ino) {
	for l.life.Err() == nil {
		k.mu.Lock()
		if !l.isClosed(dir) {
			l.gates.open(dir, time.Now())
			delete(l.expirers, dir)
			if len(l.closed) > len(l.expirers) {
				chans.Wake(l.wake)
			}
			k.mu.Unlock()
			return
		}
		batch := l.beginExpiry(dir, time.Now())
		k.mu.Unlock()
		if len(batch) == 0 { // all have answers in flight
			k.findTaken(l, dir)
			retry.Sleep(l.life, shutLook)
			continue
		}
		sent := k.expire(l, dir, batch)
		k.withdraw(func(time.Time) {}) // their attributes must be gone before the notifier forgets them
		k.mu.Lock()
		l.endExpiry(batch, sent)
		k.mu.Unlock()
		if !sent {
			retry.Sleep(l.life, blockedLook)
		}
	}
}

// expire sends one batch, and sees to it that the holder of the directory's lock does not wait for that.
func (k *Cache) expire(l *longEntries, dir file.Ino, batch []*longName) (sent bool) {
	names := make([]string, len(batch))
	for i, n := range batch {
		names[i] = n.Name
	}
	expiry := l.link.Expire(dir, names)
	var oldest uint64
	for unexplained := 0; ; {
		select {
		case sent := <-expiry.Done():
			return sent
		case <-l.life.Done():
			return false
		case <-time.After(blockedLook):
		}
		if !expiry.Blocked() {
			unexplained = 0
			continue
		}
		waiting := k.findCalls(l)
		before := oldest
		oldest = l.link.OldestRequest(dir, waiting)
		if unexplained++; oldest != 0 && oldest == before { // its thread may be the holder
			unexplained = 0
		}
		k.withdraw(func(now time.Time) {
			waiters := len(l.gates.waiters)
			refused := l.gates.blocked(dir, now)
			if len(l.gates.waiters) == waiters && unexplained >= deadlockLooks {
				refused = l.gates.deadlocked(now)
			}
			if len(l.gates.waiters) < waiters {
				unexplained = 0
			}
			if refused { // the repeated call must meet no new doubt
				l.rest(now)
			}
		})
	}
}

// findCalls finds the calls of those who wait at any gate, and returns their threads.
func (k *Cache) findCalls(l *longEntries) (threads []uint32) {
	var unknown []*waiter
	k.mu.Lock()
	for _, w := range l.gates.waiters {
		if threads = append(threads, w.thread); w.call == nil {
			unknown = append(unknown, w)
		}
	}
	k.mu.Unlock()
	for _, w := range unknown {
		call := l.link.CallOf(w.thread)
		k.mu.Lock()
		w.call = &call
		k.mu.Unlock()
	}
	return threads
}

package client

import (
	"context"
	"maps"
	"sync"
	"time"

	"missingos/srv/dcpb"
)

// renewDirAfter is the age at which the next use renews a directory lease. The kernel may keep a directory only while
// much of its lease is left.
const renewDirAfter = 400 * time.Millisecond

// A dirCache keeps answers for as long as changes wait for them: under a directory lease (srv/shortlease), or for
// descriptorTTL. It is shared by all callers, so it holds nothing that needs more than search permission, which the
// mount checks. The zero value is ready for use.
type dirCache[K comparable, V any] struct {
	mu      sync.Mutex
	entries map[K]cachedDir[V]
}

type cachedDir[V any] struct {
	value        V
	renew, until time.Time
}

// valid also asks the wall clock, because the monotonic one stops while the machine is suspended.
func (e cachedDir[V]) valid(now time.Time) bool {
	return now.Before(e.until) && now.Round(0).Before(e.until)
}

// peek returns an answer and when it expires. The time is zero if there is none.
func (c *dirCache[K, V]) peek(key K) (value V, until time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.entries[key]; e.valid(time.Now()) {
		return e.value, e.until
	}
	return value, until
}

// get returns the cached answer, or that of ask, which also says for how long its answer holds. While one caller renews
// an answer, the others go on using it.
func (c *dirCache[K, V]) get(key K, ask func() (V, time.Duration, error)) (V, time.Time, error) {
	c.mu.Lock()
	e, asked := c.entries[key], time.Now()
	valid, due := e.valid(asked), !asked.Before(e.renew)
	if valid && due {
		c.entries[key] = cachedDir[V]{e.value, e.until, e.until}
	}
	c.mu.Unlock()
	if valid && !due {
		return e.value, e.until, nil
	}
	value, length, err := ask()
	if err != nil || length <= 0 {
		return value, time.Time{}, err
	}
	c.put(key, value, asked, length)
	return value, asked.Add(length), nil
}

// put counts from the moment of asking, which is before the leader began to count.
func (c *dirCache[K, V]) put(key K, value V, asked time.Time, length time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil || len(c.entries) >= maxDescriptors {
		c.entries = map[K]cachedDir[V]{}
	}
	c.entries[key] = cachedDir[V]{value, asked.Add(renewDirAfter), asked.Add(length)}
}

func (c *dirCache[K, V]) forget(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.entries, key)
}

func (c *dirCache[K, V]) forgetIf(match func(V) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.entries, func(_ K, e cachedDir[V]) bool { return match(e.value) })
}

// usablePart is how much of a lease a node relies on, since clocks may run at different rates.
func usablePart(lease time.Duration) time.Duration { return lease - lease/10 }

// unchangedUntil shortens the lease of a table or topic to the time for which its owner and mode are those of d.
func (m *Meta) unchangedUntil(d Descriptor, lease time.Time) time.Time {
	switch cached, until := m.cache.peek(descriptorName{kind: d.Kind, name: d.Name}); {
	case cached != d:
		return time.Time{}
	case until.Before(lease):
		return until
	}
	return lease
}

// UnchangedUntil returns a time before which no drop, chmod or chown of the table returns. It asks nobody: [KV.Table]
// and [KV.Alive] extend the time, which may be zero.
func (k *KV) UnchangedUntil(t Descriptor) time.Time {
	_, until := k.alive.peek(t.ID)
	return k.meta.unchangedUntil(t, until)
}

// HasDir tells whether this node holds a lease on a directory.
func (l *Lock) HasDir(path string) bool {
	_, until := l.dirs.peek(path)
	return !until.IsZero()
}

// StatDir is [Lock.Stat] under a directory lease, which it takes or renews if need be. The directory does not change
// before until, which may be zero. The caller must have checked search permission on the path.
func (l *Lock) StatDir(ctx context.Context, path string) (f LockFile, until time.Time, err error) {
	return l.dirs.get(path, func() (LockFile, time.Duration, error) {
		if _, busy := l.leasing.LoadOrStore(path, true); busy { // plain stats travel in batches
			f, err := l.Stat(ctx, path)
			return f, 0, err
		}
		defer l.leasing.Delete(path)
		ask := func(ctx context.Context, c dcpb.LockClient, h *dcpb.Header) (*dcpb.LockStatReply, error) {
			return c.Stat(ctx, &dcpb.LockStatRequest{Header: h, Path: path, DirLease: true})
		}
		r, err := lockCall(ctx, l, false, ask)
		return lockFile(r.GetFile()), usablePart(time.Duration(r.GetDirLeaseNs())), err
	})
}

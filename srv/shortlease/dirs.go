package shortlease

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/internal/lease"
	"missingos/storage"
)

const (
	// MaxDirLease is the longest lease, and so the longest that a change waits.
	MaxDirLease = time.Second
	// MaxDirs is how many directories of one group can be leased at a time. Others are slower to use.
	MaxDirs = 4096
	// idleAfter is how long after the end of its last lease a directory counts as no longer in use.
	idleAfter = 250 * time.Millisecond
	// briefUse is for how long a directory counts as used after [Dirs.Shorten].
	briefUse = 40 * time.Millisecond
)

// State is the state of a group, as a replica.Replica gives it inside Kind.Lead.
type State interface {
	Local(fn func(storage.Reader) error) error
}

// Dirs has the directory leases of one term of a leader (docs/design/synthetic.md#directories). They last long enough
// for the kernel to keep a directory, so only commands that can change a directory wait for them.
type Dirs struct {
	state State
	ended <-chan struct{} // closed at the end of the term
	isDir func(rd storage.Reader, key Key) bool

	mu     sync.Mutex
	leases *lease.Expiring
	uses   map[Key]use
	pruned time.Time
}

// A use is an unbroken run of leases on a directory.
type use struct{ since, idle time.Time }

// earned is the length of the next lease. It is short at first, because a directory that has been used only briefly is
// often changed or removed next.
func (u use) earned(now time.Time) time.Duration {
	if used := now.Sub(u.since); used < MaxDirLease {
		return used / 8
	}
	return MaxDirLease
}

// NewDirs makes the table at the start of a term. isDir tells which keys can be leased; nil means all.
func NewDirs(state State, ended <-chan struct{}, isDir func(rd storage.Reader, key Key) bool) *Dirs {
	t := &Dirs{state: state, ended: ended, isDir: isDir, uses: map[Key]use{}}
	t.leases = lease.NewExpiring(MaxDirLease, t.leasable(Key{}))
	return t
}

// leasable is false for all keys while the group is empty, so that a new group has no earlier leases to wait for.
func (t *Dirs) leasable(key Key) bool {
	ok := false
	err := t.state.Local(func(rd storage.Reader) error {
		for range rd.Scan(storage.Span{KeysOnly: true}) {
			ok = true
			break
		}
		ok = ok && (t.isDir == nil || t.isDir(rd, key))
		return nil
	})
	return ok || err != nil // an error must not cut a wait short
}

// Grant leases a directory and all above it, and returns the length, which may be 0. The lease covers what the caller
// reads afterwards in a linearizable view.
func (t *Dirs) Grant(key Key) time.Duration {
	if !t.leasable(key) {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if now.Sub(t.pruned) > MaxDirLease {
		t.pruned = now
		maps.DeleteFunc(t.uses, func(_ Key, u use) bool { return now.After(u.idle) })
	}
	u, known := t.uses[key]
	if now.After(u.idle) {
		u.since = now
	}
	length := u.earned(now)
	if !known && len(t.uses) >= MaxDirs || !t.leases.Grant(key, lease.Anybody, time.Time{}, now.Add(length)) {
		return 0
	}
	t.uses[key] = use{u.since, now.Add(length + idleAfter)}
	return length
}

// Shorten makes the next leases short on the directory from which a name is removed. `rm -r` removes that next.
func (t *Dirs) Shorten(removed Key) {
	t.mu.Lock()
	defer t.mu.Unlock()
	dir, brief := removed.Parent(), time.Now().Add(-briefUse)
	if u, ok := t.uses[dir]; ok && dir != (Key{}) && u.since.Before(brief) {
		t.uses[dir] = use{brief, u.idle}
	}
}

// Change stops new leases on keys and below, and blocks until the others have expired. The caller then proposes its
// command, in this term only (replica.Until), and calls done with the error of that.
func (t *Dirs) Change(ctx context.Context, keys []Key) (done func(error), err error) {
	return t.ChangeUnless(ctx, keys, func() bool { return false })
}

// ChangeUnless is [Dirs.Change], but does not wait if harmless finds in the present state that the command would leave
// all that is leased as it is. Another command can alter that state first, but only once the leases have expired.
func (t *Dirs) ChangeUnless(ctx context.Context, keys []Key, harmless func() bool) (done func(error), err error) {
	if len(keys) == 0 {
		return func(error) {}, nil
	}
	t.mu.Lock()
	c := t.leases.Begin(dc.RequestID{}, keys)
	t.mu.Unlock()
	free := c.Free
	if inherited := t.leases.Inherited(); inherited.After(free) && slices.ContainsFunc(keys, t.leasable) {
		free = inherited
	}
	if wait := time.Until(free); wait > 0 && !harmless() {
		select {
		case <-time.After(wait):
		case <-t.ended:
			t.end(c, nil)
			return nil, dc.Errorf(dc.NotLeader, "wait for directory leases", "", "this node no longer leads the group")
		case <-ctx.Done():
			t.end(c, nil)
			return nil, dc.Wrap(ctx.Err(), "wait for directory leases", "")
		}
	}
	return func(err error) { t.end(c, err) }, nil
}

func (t *Dirs) end(c *lease.Change, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.leases.End(c)
	if !c.Free.After(now) { // otherwise this change has not waited, and the next must
		for _, k := range c.Leased {
			maps.DeleteFunc(t.uses, func(dir Key, _ use) bool { return k.Covers(dir) })
		}
	}
	if outcomeUnknown(err) {
		t.leases.Pause(now.Add(dc.OpTimeout))
	}
}

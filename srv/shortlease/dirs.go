package shortlease

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/storage"
)

const (
	// MaxDirLease is the longest lease, and so the longest that a change waits.
	MaxDirLease = time.Second
	// MaxDirs is how many directories of one group can be leased at a time.
	MaxDirs = 4096
	// idleAfter is how long after the end of its last lease a directory counts as no longer in use.
	idleAfter = 250 * time.Millisecond
)

// State is the state of a group, as a replica.Replica gives it inside Kind.Lead.
type State interface {
	Local(fn func(storage.Reader) error) error
}

// Dirs has the directory leases of one term of a leader (docs/design/synthetic.md#directories). They last long enough
// for the kernel to keep a directory, so only commands that can change a directory wait for them.
type Dirs struct {
	state     State
	ended     <-chan struct{} // closed at the end of the term
	isDir     func(rd storage.Reader, key Key) bool
	inherited time.Time // until then, leases of an earlier leader may be valid

	mu       sync.Mutex
	dirs     map[Key]use
	changing map[Key]int // how many changes of a key are under way
	resume   time.Time   // no lease is granted before
	pruned   time.Time
}

// A use is an unbroken run of leases on a directory or below it.
type use struct{ since, until time.Time }

func (u use) over(now time.Time) bool { return now.After(u.until.Add(idleAfter)) }

// earned is the length of the next lease. It grows slowly at first, because a directory that has been used only
// briefly is often removed next, as by `rm -r`.
func (u use) earned(now time.Time) time.Duration {
	used := min(now.Sub(u.since), MaxDirLease)
	return max(used/8, used*used/MaxDirLease)
}

// NewDirs makes the table at the start of a term. isDir tells which keys can be leased; nil means all.
func NewDirs(state State, ended <-chan struct{}, isDir func(rd storage.Reader, key Key) bool) *Dirs {
	t := &Dirs{state: state, ended: ended, isDir: isDir, dirs: map[Key]use{}, changing: map[Key]int{}}
	if t.leasable(Key{}) {
		t.inherited = time.Now().Add(MaxDirLease)
	}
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
	keys := []Key{key}
	for key.Name != "" {
		key.Name = key.Name[:max(0, strings.LastIndexByte(key.Name, '/'))]
		keys = append(keys, key)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now, length := time.Now(), MaxDirLease
	if now.Sub(t.pruned) > MaxDirLease {
		t.pruned = now
		maps.DeleteFunc(t.dirs, func(_ Key, u use) bool { return u.over(now) })
	}
	for _, k := range keys {
		u, known := t.dirs[k]
		if t.changing[k] > 0 || now.Before(t.resume) || !known && len(t.dirs) >= MaxDirs {
			return 0
		}
		if u.over(now) {
			u = use{now, now}
			t.dirs[k] = u
		}
		length = min(length, u.earned(now))
	}
	for _, k := range keys {
		t.dirs[k] = use{t.dirs[k].since, later(t.dirs[k].until, now.Add(length))}
	}
	return length
}

// Change stops new leases on keys and below, and blocks until the others have expired. The caller then proposes its
// command, in this term only (replica.Until), and calls done with the error of that.
func (t *Dirs) Change(ctx context.Context, keys []Key) (done func(error), err error) {
	if len(keys) == 0 {
		return func(error) {}, nil
	}
	var free time.Time
	if time.Now().Before(t.inherited) && slices.ContainsFunc(keys, t.leasable) {
		free = t.inherited
	}
	t.mu.Lock()
	for _, k := range keys {
		t.changing[k]++
		free = later(free, t.dirs[k].until)
	}
	t.mu.Unlock()
	if wait := time.Until(free); wait > 0 {
		select {
		case <-time.After(wait):
		case <-t.ended:
			t.end(keys, nil)
			return nil, dc.Errorf(dc.NotLeader, "wait for directory leases", "", "this node no longer leads the group")
		case <-ctx.Done():
			t.end(keys, nil)
			return nil, dc.Wrap(ctx.Err(), "wait for directory leases", "")
		}
	}
	return func(err error) { t.end(keys, err) }, nil
}

func (t *Dirs) end(keys []Key, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	for _, k := range keys {
		if t.changing[k]--; t.changing[k] == 0 {
			delete(t.changing, k)
		}
		if !t.dirs[k].until.After(now) { // otherwise the change has given up, and the next must wait too
			delete(t.dirs, k)
		}
	}
	if err != nil && (dc.KindOf(err) == dc.Unavailable || dc.KindOf(err) == dc.Interrupted) {
		t.resume = now.Add(dc.OpTimeout) // the command may still be applied
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

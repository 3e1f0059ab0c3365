package pagecache

import (
	"math"
	"time"
)

// postponePause is for how long each unlock publishes after another node has used the file.
const postponePause = time.Second

// An unlock must leave the next holder the stores that were made under the lock. While nobody else uses the file, that
// is postponed until somebody does (docs/design/mount.md#stores-under-a-lock).
type postponed struct {
	grant     uint64 // of the node's claim to buffer, at the first postponed unlock; 0 if there is none
	asOf      uint64 // the file's version at the last one
	handing   int    // hand-overs under way
	notBefore time.Time
}

// MayPostpone tells whether it is worth getting the claims for Postpone.
func (c *Conn[K]) MayPostpone(now time.Time) bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.mayPostponeLocked(now)
}

func (c *Conn[K]) mayPostponeLocked(now time.Time) bool {
	f := c.file
	return len(f.conns) == 1 && f.handing == 0 && !now.Before(f.notBefore)
}

// Postpone tells whether an unlock may leave its stores in the kernel. The caller checks its claims afterwards, so that
// a recall either finds the stores or is found.
func (c *Conn[K]) Postpone(now time.Time, grant uint64) bool {
	f := c.file
	f.mu.Lock()
	defer f.mu.Unlock()
	if !c.mayPostponeLocked(now) || grant == 0 || f.grant != 0 && f.grant != grant {
		return false
	}
	f.grant, f.asOf = grant, f.version
	return true
}

// Postponed gives the grant under which unlocks were postponed, or 0 if no stores wait.
func (f *File[K]) Postponed() (grant uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.grant
}

// InheritPostponed notes stores that an earlier daemon could not hand over, and the last version that it knew. No grant
// of this daemon covers them.
func (f *File[K]) InheritPostponed(version uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.grant, f.asOf = math.MaxUint64, version
}

// Contended notes that another node uses the file.
func (f *File[K]) Contended(now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.notBefore = now.Add(postponePause)
}

// BeginHandOver tells whether stores wait. If so, the caller drops the pages of WithStores, publishes, and calls
// EndHandOver. Nothing is postponed meanwhile.
func (f *File[K]) BeginHandOver() (needed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.grant == 0 {
		return false
	}
	f.handing++
	return true
}

// EndHandOver ends a hand-over, which may have failed.
func (f *File[K]) EndHandOver(succeeded bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handing--
	if succeeded {
		f.grant = 0
	}
}

// Overrun tells that the connection's postponed stores must not be written back: the node has lost the claim under
// which they waited, and the file has been changed without them. grant is the present one.
func (c *Conn[K]) Overrun(grant uint64) bool {
	f := c.file
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.grant != 0 && f.grant != grant && max(c.has.version, f.asOf) < f.version
}

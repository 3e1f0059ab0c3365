package pagecache

import "slices"

// splice(2), sendfile(2) and copy_file_range(2) end at the size that the kernel has, without any request. So a
// connection that can read a file needs its size before it has a page. Few such readers ever make those calls, so only
// the first changes of each period wait until they have it, and the end of the period brings the rest.

// A Budget is how many changes of one file may wait in a period.
type Budget int

// A burst of writes leaves some for the close that follows it.
const (
	ForWrites  Budget = 4
	ForCommits Budget = 8
)

// sizes is a File's part in that.
type sizes struct {
	resizedAt uint64 // the last version whose size differs from that of the one heard of before
	spent     Budget // in this period
	writeback bool   // see SetWriteback
}

func (c *Conn[K]) needsOnlySizeLocked() bool { return c.reading > 0 && !c.follows && c.cached == 0 }

func (c *Conn[K]) lacksSizeLocked() bool {
	return c.needsOnlySizeLocked() && !c.hasLocked(State{min(c.file.resizedAt, c.file.version), c.changes})
}

// LacksSize tells whether the connection can read the file, has used no pages, and may have an old size.
func (c *Conn[K]) LacksSize() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.lacksSizeLocked()
}

// Resized notes that a version has a new size.
func (f *File[K]) Resized(version uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.resizedAt = version
}

// LackingSize gives the connections other than by for which [Conn.LacksSize] holds. by may be nil.
func (f *File[K]) LackingSize(by *Conn[K]) []*Conn[K] {
	return f.where(func(c *Conn[K]) bool { return c != by && c.lacksSizeLocked() })
}

// SetWriteback says whether the file lies in a tree with write-back. Listening for other nodes' changes would end their
// delegations there.
func (f *File[K]) SetWriteback(on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.writeback = on
}

// AwaitsResize tells whether another node's next change should wait for connections without pages.
func (f *File[K]) AwaitsResize() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !f.writeback && f.spent < ForCommits && slices.ContainsFunc(f.conns, (*Conn[K]).needsOnlySizeLocked)
}

// Spend counts a change that is about to wait, or returns false if it must not.
func (f *File[K]) Spend(most Budget) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.spent >= most {
		return false
	}
	f.spent++
	return true
}

// BeginPeriod renews the budget. sinceRestart says that the file may have changed since an earlier daemon stopped.
func (f *File[K]) BeginPeriod(sinceRestart bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.spent = 0
	for _, c := range f.conns {
		if c.inherited && sinceRestart && c.needsOnlySizeLocked() {
			c.changes++
		}
		c.inherited = false
	}
}

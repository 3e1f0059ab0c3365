package pagecache

import (
	"maps"
	"time"

	"missingos/fs/datafs/internal/twins"
)

// maxReaders is from how many threads on those are forgotten that have not read lately.
const maxReaders = 1024

// growth keeps cached handles from reading zeros at the end of a file that grows.
//
// The kernel fills the rest of the last page with zeros. When it hears of a larger size, it stores that before it drops
// the page, and a reader takes a page before it looks at the size. So a first drop withholds the size, then the readers
// who may still hold a page are waited for, and only a second drop tells the kernel the size.
type growth struct {
	released Fills // of so many fills, no page is left, also not in the hands of a reader
	safeFor  State // the kernel may be told the attributes of this state
	withheld bool  // the present drop was not told them
	partial  bool  // the kernel may have a last page with such zeros
	grew     bool  // that has happened under the present handles, so the kernel asks before each of their reads

	readers map[uint32]time.Time // when threads have last begun a read
}

// A Drop is what was known when the kernel was asked to drop its pages. Later pages and changes are not covered by it.
type Drop struct {
	state   State
	fills   Fills
	twins   twins.Mark
	partial bool
}

// PagesEnd comes before the kernel has pages that end at an offset.
func (c *Conn[K]) PagesEnd(end int64) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.pagesEndLocked(end)
}

func (c *Conn[K]) pagesEndLocked(end int64) { c.partial = c.partial || end%pageBytes != 0 }

// ShowsOldPages tells whether the connection must drop its pages before its kernel is told the file's attributes.
func (c *Conn[K]) ShowsOldPages() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.showsOldPagesLocked()
}

func (c *Conn[K]) showsOldPagesLocked() bool {
	return c.cached > 0 && c.outdatedLocked() && c.fills != c.released
}

// NeedsCheck tells whether the kernel must ask before it reads from its pages, and so must not cache the attributes.
func (c *Conn[K]) NeedsCheck() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.outdatedLocked() || c.grew && c.cached > 0
}

// Reading notes that a thread is about to read through a cached handle. Those before forget are of no interest.
func (c *Conn[K]) Reading(thread uint32, now, forget time.Time) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	if c.readers == nil {
		c.readers = map[uint32]time.Time{}
	}
	if _, known := c.readers[thread]; !known && len(c.readers) >= maxReaders {
		maps.DeleteFunc(c.readers, func(_ uint32, at time.Time) bool { return at.Before(forget) })
	}
	c.readers[thread] = now
}

// HasCached tells whether the connection has cached handles.
func (c *Conn[K]) HasCached() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.cached > 0
}

// BeginDrop comes before the kernel is asked. The caller has the Turn until EndDrop.
func (c *Conn[K]) BeginDrop() Drop {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	d := Drop{c.presentLocked(), c.fills, c.Twins.Now(), c.partial}
	c.withheld, c.partial = false, false
	return d
}

// Withholds tells whether the present drop must leave the kernel the size that it has. It comes after the attributes
// were read.
func (c *Conn[K]) Withholds() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	withhold := c.showsOldPagesLocked() && c.safeFor != c.presentLocked()
	c.withheld = c.withheld || withhold
	return withhold
}

// Dropped notes that the pages are gone. If wait is true, readers may still hold the last one, and must be waited for
// before EndDrop. It gives those that are known, with the times of their last reads.
func (c *Conn[K]) Dropped(d Drop) (readers map[uint32]time.Time, wait bool) {
	c.Twins.Dropped(d.twins)
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.emptied = d.fills
	if !c.withheld || !d.partial && !c.partial { // a drop waits for the reads that are under way, so those count too
		return nil, false
	}
	c.grew = c.grew || c.has.version != 0
	return maps.Clone(c.readers), true
}

// EndDrop ends a drop, which may have failed. It tells whether another must follow, to bring the size.
func (c *Conn[K]) EndDrop(d Drop, succeeded bool) (again bool) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	if succeeded && c.withheld {
		c.safeFor, c.released = d.state, d.fills
		return true
	}
	c.partial = c.partial || d.partial
	if succeeded {
		c.has = State{max(c.has.version, d.state.version), d.state.changes}
	}
	return false
}

package pagecache

import "slices"

// maxReads bounds races.reads. It is far more than are served while one write is on its way to the daemon.
const maxReads = 2048

// races finds the writes of a connection that its own pages may lack.
//
// Before the kernel sends a write, it copies the bytes into a cached page and unlocks that, or it removes the page. If
// the page is read again before the daemon has the write, it lacks the write. The kernel's check of mtime does not
// always catch that: it discards attributes that another request has overtaken, and mappings make no check.
type races struct {
	writing Use   // the write that is under way; the kernel sends them one at a time
	holds   bool  // see Use.MayHoldPage
	last    Use   // the one before
	reads   []Use // that may have come after the kernel has prepared a write
	earlier int   // so many of them came before last ended
}

// A Use is a request that reads or writes the bytes of [From, To).
type Use struct {
	Thread   uint32 // 0: unknown
	From, To int64
}

// A Route is what the kernel has done to its pages before it sends a write.
type Route int

// The routes.
const (
	Around  Route = iota // nothing that can be relied on, as for an append
	Through              // it has copied the bytes into them
	Removed              // it has removed those of the whole system call, which may take several requests
)

// mayRace tells whether a read may have filled a page between the kernel's preparation of the write w and its request.
// A read by the same thread cannot, because its pages stay locked until it is answered.
func (w Use) mayRace(r Use) bool {
	return (r.Thread != w.Thread || w.Thread == 0) && r.From < w.To && w.From < r.To
}

// MayHoldPage tells whether the kernel may keep a page locked until the write w has returned, so that a drop waits for
// the write. It does so if it has only a part of that page.
func (w Use) MayHoldPage() bool {
	return w.To%pageBytes != 0 || w.To-w.From < pageBytes
}

// Fill comes before the content for a read into pages is looked up. It tells whether r races with the write under way.
func (c *Conn[K]) Fill(r Use) (races bool) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.fillLocked()
	if len(c.reads) == maxReads { // a write can wait long for a claim, so keep one that races with it
		if first := slices.IndexFunc(c.reads, c.writing.mayRace); first > 0 {
			c.reads[0] = c.reads[first]
		}
		c.reads, c.earlier = slices.Delete(c.reads, 1, maxReads/2), 0
	}
	c.reads = append(c.reads, r)
	return c.writing.mayRace(r)
}

// BeginWrite comes before a write is taken. applied is for [File.Changed], and if it is true, EndWrite must follow.
// raced says that a read has raced with the write so far.
func (c *Conn[K]) BeginWrite(w Use, route Route) (applied, raced bool) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	// The reader of a cached handle may still hold a page that was removed; see growth.
	if route == Around || route == Removed && c.cached > 0 {
		return false, false
	}
	if route == Through {
		c.fillLocked()
	}
	if sameCall := route == Removed && w.Thread == c.last.Thread && w.From == c.last.To; !sameCall {
		c.reads = slices.Delete(c.reads, 0, c.earlier)
	}
	c.writing, c.earlier, c.holds = w, 0, route == Through && w.MayHoldPage()
	return true, slices.ContainsFunc(c.reads, w.mayRace)
}

// EndWrite tells whether a read has raced with the write under way. The pages then lack that write.
func (c *Conn[K]) EndWrite() (raced bool) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	raced = slices.ContainsFunc(c.reads, c.writing.mayRace)
	if raced {
		c.changes++
		c.reads = c.reads[:0] // the drop that follows removes their pages
	}
	c.last, c.writing, c.earlier, c.holds = c.writing, Use{}, len(c.reads), false
	return raced
}

// MayHoldPage tells whether a drop would have to wait for the write that is under way.
func (c *Conn[K]) MayHoldPage() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.holds
}

// Refused notes that the pages may have bytes that the file has not taken.
func (c *Conn[K]) Refused() {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.fillLocked()
	c.changes++
}

package pagecache

import (
	"os"

	"missingos/fs/datafs/internal/twins"
)

var pageBytes = int64(os.Getpagesize())

// A Conn is what the kernel may have of one file on one connection.
type Conn[K comparable] struct {
	Key   K
	Twins *twins.Set
	Turn  chan struct{} // the caller puts a token here for the time of a drop

	file *File[K]

	handles, cached, writers, bypassingWriters, maps int // see Handle

	reading   int  // handles that can read
	inherited bool // one is from an earlier daemon, and no period has begun since

	follows bool         // it has used pages, so a mapping may exist, and every change must reach it
	changes uint64       // counts the changes of this node that did not go through its pages
	has     State        // its pages and size lack nothing of this
	fills   Fills        // counts the times that the kernel was given pages
	emptied Fills        // of so many fills, no page is left
	bare    Fills        // the last one whose pages got no twins
	behind  Fills        // the last one before another connection wrote pages back
	storers map[K]storer // the connections that have done so
	arrival uint64       // orders the connections by when they could first map the file for writing

	races
	growth
}

// A State is a file's content as a connection's pages can lack it.
type State struct{ version, changes uint64 }

// Present gives the state that the pages should have.
func (c *Conn[K]) Present() State {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.presentLocked()
}

func (c *Conn[K]) presentLocked() State { return State{c.file.version, c.changes} }

// Has tells that the pages and the size lack nothing of a state.
func (c *Conn[K]) Has(s State) bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.hasLocked(s)
}

func (c *Conn[K]) hasLocked(s State) bool {
	return c.has.version >= s.version && c.has.changes >= s.changes
}

func (c *Conn[K]) hasPagesLocked() bool { return c.fills != c.emptied }

// Fills names the pages that the kernel has been given so far.
type Fills uint64

// Fills gives that name, for HasDropped.
func (c *Conn[K]) Fills() Fills {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.fills
}

// HasDropped tells that none of those pages is left.
func (c *Conn[K]) HasDropped(f Fills) bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.emptied >= f
}

// Follows tells whether the connection has used pages.
func (c *Conn[K]) Follows() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.follows
}

// Outdated tells whether a mapping, splice(2) or a cached read could show old bytes or an old size.
func (c *Conn[K]) Outdated() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.outdatedLocked()
}

func (c *Conn[K]) outdatedLocked() bool {
	return (c.follows || c.cached > 0) && !c.hasLocked(c.presentLocked())
}

// LacksVersion tells whether the file has a version that did not come from writes of this node.
func (c *Conn[K]) LacksVersion() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.has.version < c.file.version
}

// LacksOwnChange tells whether the connection must drop its pages before a change that it has made returns. A new
// version alone matters only to cached handles: the kernel applies a clone itself, and a recall follows other nodes'.
func (c *Conn[K]) LacksOwnChange() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.showsOldPagesLocked() || c.follows && c.hasPagesLocked() && c.has.changes != c.changes
}

// Version gives a version of the file of which the pages lack nothing, or 0.
func (c *Conn[K]) Version() uint64 {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	if c.has.changes != c.changes {
		return 0
	}
	return c.has.version
}

func (c *Conn[K]) advanceLocked(from, to uint64) {
	if from != 0 && c.has.version == from && to > from {
		c.has.version = to
	}
}

// fillLocked comes before the content of pages is looked up, so that a change either is in them or counts against them.
func (c *Conn[K]) fillLocked() {
	c.follows = true
	c.fills++
	if !c.needsTwinsLocked() {
		c.bare = c.fills
	}
}

// FillProgram comes before the kernel reads pages of a running program, which nobody can change.
func (c *Conn[K]) FillProgram() {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.fills++
}

// Keep comes before an open is allowed to keep the pages of a file of that size.
func (c *Conn[K]) Keep(size int64) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.fillLocked()
	c.pagesEndLocked(size)
}

// Truncated notes that the connection has made a version by setting the size, which its kernel applies to its pages.
func (c *Conn[K]) Truncated(version uint64, size int64) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.advanceLocked(version-1, version)
	c.pagesEndLocked(size)
}

// Inherit notes that an earlier daemon may have given the kernel pages as of a version, or with 0 of any.
func (c *Conn[K]) Inherit(version uint64) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	c.fillLocked()
	c.has.version, c.partial = version, true
}

// Loaded notes the first version that is heard of after a restart.
func (c *Conn[K]) Loaded(version uint64) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	switch {
	case !c.follows && c.has.version == 0:
		c.has.version = version
	case c.has.version > c.file.version: // write-back has lost it
		c.has.version = 0
	}
}

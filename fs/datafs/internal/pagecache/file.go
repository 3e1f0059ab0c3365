package pagecache

import (
	"slices"
	"sync"

	"missingos/fs/datafs/internal/twins"
)

// A File is the cached state of one open file. K names connections. The zero value is a file that none has open.
type File[K comparable] struct {
	mu      sync.Mutex // also guards the connections
	conns   []*Conn[K] // copied on change
	version uint64     // the latest that the node has heard of
	shared  bool       // there is a writer that belongs to no connection of this node
	remote  int        // drops under way that follow another node's change

	arrivals uint64 // the highest Conn.arrival

	sizes
	postponed
}

// A Handle says how an open file description uses the pages.
type Handle struct {
	Cached   bool // it reads from them, and relies on rule 2
	Bypasses bool // its reads and writes do not use them; mappings and splice(2) still do
	Writes   bool
	Maps     bool // it is open for reading and writing, which a shared writable mapping needs

	Reads     bool
	Inherited bool // an earlier daemon has opened it
}

// Open notes a new handle, and gives its connection. Unless the open is followed by [Conn.Keep], it drops the pages.
func (f *File[K]) Open(key K, h Handle, store *twins.Store) *Conn[K] {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.connLocked(key)
	if c == nil {
		c = &Conn[K]{Key: key, Twins: twins.NewSet(store), Turn: make(chan struct{}, 1), file: f}
		c.has.version = f.version
		f.conns = append(slices.Clip(f.conns), c)
	}
	if h.Cached && c.cached == 0 {
		c.grew = false
		c.fills++
	}
	if h.Maps && c.maps == 0 {
		f.arrivals++
		c.arrival = f.arrivals
	}
	c.inherited = c.inherited || h.Inherited
	c.countLocked(h, 1)
	return c
}

// Close notes the end of a handle. The connection's last one takes its mappings with it.
func (c *Conn[K]) Close(h Handle) {
	f := c.file
	f.mu.Lock()
	defer f.mu.Unlock()
	c.countLocked(h, -1)
	if c.handles == 0 {
		f.conns = slices.DeleteFunc(slices.Clone(f.conns), func(o *Conn[K]) bool { return o == c })
		c.Twins.Dropped(c.Twins.Now())
	}
}

func (c *Conn[K]) countLocked(h Handle, change int) {
	c.handles += change
	if h.Cached {
		c.cached += change
	}
	if h.Reads {
		c.reading += change
	}
	if h.Writes {
		c.writers += change
	}
	if h.Writes && h.Bypasses {
		c.bypassingWriters += change
	}
	if h.Maps {
		c.maps += change
	}
}

// Conn gives the state of a connection, or nil if it does not have the file open.
func (f *File[K]) Conn(key K) *Conn[K] {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.connLocked(key)
}

func (f *File[K]) connLocked(key K) *Conn[K] {
	if i := slices.IndexFunc(f.conns, func(c *Conn[K]) bool { return c.Key == key }); i >= 0 {
		return f.conns[i]
	}
	return nil
}

// Conns gives all connections. The caller must not change the slice.
func (f *File[K]) Conns() []*Conn[K] {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.conns
}

// HasWriters tells whether any connection has the file open for writing.
func (f *File[K]) HasWriters() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.conns, func(c *Conn[K]) bool { return c.writers > 0 })
}

// where gives the connections that are selected, which is called under the lock.
func (f *File[K]) where(selected func(*Conn[K]) bool) (conns []*Conn[K]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.conns {
		if selected(c) {
			conns = append(conns, c)
		}
	}
	return conns
}

// Saw notes the file's present version. Pages lack it, unless Advance says otherwise.
func (f *File[K]) Saw(version uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.version = version
}

// Advance notes that two versions differ only by compactions, and by writes that were reported to Changed.
func (f *File[K]) Advance(from, to uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.conns {
		c.advanceLocked(from, to)
	}
}

// Changed notes a change that reads on this node show from now on, although the version is the same. It must be atomic
// with that change. by is the connection that has made it, or nil. applied says that the kernel applies it to the pages
// of by, and resized that the size may have changed. It tells whether any connection lacks the change.
func (f *File[K]) Changed(by *Conn[K], applied, resized bool) (missed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.conns {
		if c == by && applied {
			continue
		}
		// A kernel raises the size after its own write.
		if c.hasPagesLocked() || c.cached > 0 || resized && c != by {
			c.changes++
			missed = true
		}
	}
	return missed
}

// Reverted notes that versions were lost, so that their numbers may come again with other content.
func (f *File[K]) Reverted() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.version = 0
	for _, c := range f.conns {
		c.has.version = 0
	}
}

// Outdated gives the connections that must drop their pages before a change returns, except for by, which may be nil.
// For that one see [Conn.LacksOwnChange].
func (f *File[K]) Outdated(by *Conn[K]) []*Conn[K] {
	return f.where(func(c *Conn[K]) bool { return c != by && c.outdatedLocked() })
}

// LackingWrites gives those of Outdated that lack a change of this node. Nothing would tell their kernels of that.
func (f *File[K]) LackingWrites() []*Conn[K] {
	return f.where(func(c *Conn[K]) bool { return c.outdatedLocked() && c.has.changes != c.changes })
}

// WithPages gives the connections that may have pages.
func (f *File[K]) WithPages() []*Conn[K] {
	return f.where(func(c *Conn[K]) bool { return c.follows && c.hasPagesLocked() })
}

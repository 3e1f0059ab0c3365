package pagecache

import "slices"

// The kernel reports neither a mapping nor a store. All that is known is that a connection has the file open for
// reading and writing, and has pages.

// Mappable tells whether any connection may map the file for writing.
func (f *File[K]) Mappable() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.ContainsFunc(f.conns, func(c *Conn[K]) bool { return c.maps > 0 })
}

// Mappable tells whether the connection may map the file for writing.
func (c *Conn[K]) Mappable() bool { return c.MappableHandles() > 0 }

// MappableHandles counts the handles through which it may.
func (c *Conn[K]) MappableHandles() int {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.maps
}

// WithStores gives the connections other than by whose pages may have stores that the daemon has not seen. They must
// drop their pages before by changes the file, so that an earlier store does not undo that change. by may be nil.
func (f *File[K]) WithStores(by *Conn[K]) []*Conn[K] {
	return f.where(func(c *Conn[K]) bool { return c != by && c.maps > 0 && c.hasPagesLocked() })
}

// Share notes a writer without a handle on this node, such as another node. It comes before WithStores.
func (f *File[K]) Share() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.shared = true
}

// NeedsTwins tells whether pages that the kernel gets now may be written back after a write that they lack.
func (c *Conn[K]) NeedsTwins() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.needsTwinsLocked()
}

func (c *Conn[K]) needsTwinsLocked() bool {
	f := c.file
	otherWriter := func(o *Conn[K]) bool { return o != c && o.writers > 0 }
	return c.maps > 0 && (f.shared || c.bypassingWriters > 0 || slices.ContainsFunc(f.conns, otherWriter))
}

func (c *Conn[K]) lacksTwinsLocked() bool { return c.maps > 0 && c.bare > c.emptied }

// ReliesOnRecall tells whether the node must hear of another node's write before it happens, for pages without twins.
func (f *File[K]) ReliesOnRecall() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !f.shared && slices.ContainsFunc(f.conns, (*Conn[K]).lacksTwinsLocked)
}

// Overtaken tells whether such pages may lack a change that has come without that warning, and after which version.
// Inherited pages of an unknown version are in doubt anyway.
func (c *Conn[K]) Overtaken() (since uint64, is bool) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.has.version, c.lacksTwinsLocked() && c.has.version != 0 && c.has.version < c.file.version
}

// FollowRemote says that pages are dropped for another node's change, until done is called.
func (f *File[K]) FollowRemote() (done func()) {
	count := func(change int) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.remote += change
	}
	count(1)
	return func() { count(-1) }
}

// StoresAreOlder tells that the pages which are written back now were dirty before another node's change.
func (f *File[K]) StoresAreOlder() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.remote > 0
}

// MayHaveStores tells whether the connection is one of WithStores.
func (c *Conn[K]) MayHaveStores() bool {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.maps > 0 && c.hasPagesLocked()
}

// Arrival gives the connection's place in the order of those that may map the file, for the next daemon.
func (c *Conn[K]) Arrival() uint64 {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	return c.arrival
}

// Arrived restores that place. 0 says that it is not known.
func (c *Conn[K]) Arrived(place uint64) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	if place != 0 {
		c.arrival, c.file.arrivals = place, max(c.file.arrivals, place)
	}
}

// Earlier gives those of WithStores that were there before the connection.
func (c *Conn[K]) Earlier() []*Conn[K] {
	return c.file.where(func(o *Conn[K]) bool { return o.arrival < c.arrival && o.maps > 0 && o.hasPagesLocked() })
}

// A storer is a connection that has written back pages within some bounds.
type storer struct {
	from, to int64
	arrival  uint64
}

// Stored notes that the connection writes the pages of [from, to) back.
func (c *Conn[K]) Stored(from, to int64) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	for _, other := range c.file.conns {
		if other == c {
			continue
		}
		if other.behind <= other.emptied || other.storers == nil {
			other.storers = map[K]storer{}
		}
		s := storer{from, to, c.arrival}
		if was, ok := other.storers[c.Key]; ok {
			s.from, s.to = min(from, was.from), max(to, was.to)
		}
		other.behind, other.storers[c.Key] = other.fills, s
	}
}

// LacksStores gives the other connections whose stores the page at off may lack. earlier tells that one of them was
// there before this one, whose stores to the same bytes must then be refused. Otherwise the others fail.
func (c *Conn[K]) LacksStores(off int64) (of []K, earlier bool) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	for key, s := range c.storers {
		if c.behind > c.emptied && s.from <= off && off < s.to {
			of = append(of, key)
			earlier = earlier || s.arrival < c.arrival
		}
	}
	return of, earlier
}

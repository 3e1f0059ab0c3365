package pagecache

import (
	"slices"

	"missingos/srv/dc/file"
)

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

// maxStoredRanges is how many ranges of one storer a connection keeps apart. More are joined into one, so that a clash
// within that may be blamed on the wrong connection.
const maxStoredRanges = 1024

// A storer is a connection that has written back stores to some bytes.
type storer struct {
	ranges  []file.Range
	arrival uint64
}

func (s *storer) add(r file.Range) {
	if len(s.ranges) == maxStoredRanges {
		for _, was := range s.ranges {
			r = file.Range{From: min(r.From, was.From), To: max(r.To, was.To)}
		}
		s.ranges = s.ranges[:0]
	}
	for i, was := range slices.Backward(s.ranges) {
		if r.From <= was.To && was.From <= r.To {
			s.ranges[i] = file.Range{From: min(r.From, was.From), To: max(r.To, was.To)}
			return
		}
	}
	s.ranges = append(s.ranges, r)
}

// Stored notes that the connection writes back stores within some ranges.
func (c *Conn[K]) Stored(ranges []file.Range) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	for _, other := range c.file.conns {
		if other == c {
			continue
		}
		if other.behind <= other.emptied || other.storers == nil {
			other.storers = map[K]storer{}
		}
		s := other.storers[c.Key]
		s.arrival = c.arrival
		for _, r := range ranges {
			s.add(r)
		}
		other.behind, other.storers[c.Key] = other.fills, s
	}
}

// Stores are some bytes among which another connection has stored.
type Stores[K comparable] struct {
	file.Range
	By K
	// Earlier says that it was there before this one, whose stores to the same bytes must then be refused. Otherwise
	// it fails itself.
	Earlier bool
}

// LacksStores gives those within [from, to) that the connection's pages may lack.
func (c *Conn[K]) LacksStores(from, to int64) (lacking []Stores[K]) {
	c.file.mu.Lock()
	defer c.file.mu.Unlock()
	if c.behind <= c.emptied {
		return nil
	}
	for key, s := range c.storers {
		for _, r := range s.ranges {
			common := file.Range{From: max(r.From, from), To: min(r.To, to)}
			if common.From < common.To {
				lacking = append(lacking, Stores[K]{common, key, s.arrival < c.arrival})
			}
		}
	}
	return lacking
}

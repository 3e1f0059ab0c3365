package block

import (
	"iter"
	"slices"
	"sort"

	"missingos/srv/dc/file"
)

const (
	leafEntries = 256
	leafSpare   = 16 // free entries of a leaf that has just been allocated
)

// An entry says where a block is. In a list of changes, the zero place says that it was deleted.
type entry struct {
	id file.BlockID
	place
}

// An index holds entries in the order of their ids, as a B+ tree of two levels. A leaf that a snapshot may share is
// copied before it changes. The zero index is empty.
type index struct {
	leaves []*leaf // none is empty
	count  int
	epoch  uint64 // counts snapshots
}

type leaf struct {
	from    file.BlockID // earlier leaves have all lower ids; not used in the first leaf
	entries []entry
	epoch   uint64 // in which it was made
}

// before is [file.BlockID.Compare] in a form that the compiler inlines.
func before(a, b file.BlockID) bool {
	x, y := uint64(a.Node)<<32|uint64(a.Boot), uint64(b.Node)<<32|uint64(b.Boot)
	return x < y || x == y && a.Seq < b.Seq
}

// snapshot returns a copy that never changes, and so can be read without a lock. It copies a pointer for each leaf.
func (x *index) snapshot() *index {
	x.epoch++
	return &index{leaves: slices.Clone(x.leaves), count: x.count}
}

// search returns the leaf, and the position in it, where id is or belongs.
func (x *index) search(id file.BlockID) (l, at int, found bool) {
	if x.count == 0 {
		return 0, 0, false
	}
	l = sort.Search(len(x.leaves)-1, func(i int) bool { return before(id, x.leaves[i+1].from) })
	entries := x.leaves[l].entries
	at = sort.Search(len(entries), func(i int) bool { return !before(entries[i].id, id) })
	return l, at, at < len(entries) && entries[at].id == id
}

func (x *index) get(id file.BlockID) (place, bool) {
	l, at, found := x.search(id)
	if !found {
		return place{}, false
	}
	return x.leaves[l].entries[at].place, true
}

// apply adds, replaces or deletes an entry.
func (x *index) apply(e entry) {
	l, at, found := x.search(e.id)
	switch deleted := e.place == (place{}); {
	case deleted && found:
		x.remove(l, at)
	case deleted:
	case found:
		x.writable(l, 0).entries[at] = e
	case x.count == 0:
		x.appendLeaf([]entry{e})
	default:
		x.insert(l, at, e)
	}
}

// appendLeaf takes over entries, which must be in order and follow all others.
func (x *index) appendLeaf(entries []entry) {
	x.leaves = append(x.leaves, &leaf{entries[0].id, entries, x.epoch})
	x.count += len(entries)
}

func (x *index) insert(l, at int, e entry) {
	x.count++
	f := x.writable(l, 1)
	f.entries = slices.Insert(f.entries, at, e)
	if len(f.entries) > leafEntries {
		half := len(f.entries) / 2
		x.leaves[l] = x.newLeaf(f.from, f.entries[:half])
		x.leaves = slices.Insert(x.leaves, l+1, x.newLeaf(f.entries[half].id, f.entries[half:]))
	}
}

func (x *index) remove(l, at int) {
	x.count--
	if len(x.leaves[l].entries) == 1 {
		x.leaves = slices.Delete(x.leaves, l, l+1)
		return
	}
	f := x.writable(l, 0)
	f.entries = slices.Delete(f.entries, at, at+1)
}

// writable returns a leaf that no snapshot shares, with capacity for more entries but not for many more.
func (x *index) writable(l, more int) *leaf {
	f := x.leaves[l]
	if spare := cap(f.entries) - len(f.entries); f.epoch != x.epoch || spare < more || spare > 4*leafSpare {
		x.leaves[l] = x.newLeaf(f.from, f.entries)
	}
	return x.leaves[l]
}

func (x *index) newLeaf(from file.BlockID, entries []entry) *leaf {
	return &leaf{from, append(make([]entry, 0, len(entries)+leafSpare), entries...), x.epoch}
}

func (x *index) all() iter.Seq[entry] {
	return func(yield func(entry) bool) {
		for _, f := range x.leaves {
			for _, e := range f.entries {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// A cursor goes through the ids of an index that does not change meanwhile.
type cursor struct {
	entries []entry
	leaves  []*leaf
}

func (x *index) first() cursor { return cursor{leaves: x.leaves} }

func (x *index) after(id file.BlockID) cursor {
	if x.count == 0 {
		return cursor{}
	}
	l, at, found := x.search(id)
	if found {
		at++
	}
	return cursor{x.leaves[l].entries[at:], x.leaves[l+1:]}
}

// more tells whether there is another entry, which then is entries[0].
func (c *cursor) more() bool {
	if len(c.entries) == 0 && len(c.leaves) > 0 {
		c.entries, c.leaves = c.leaves[0].entries, c.leaves[1:]
	}
	return len(c.entries) > 0
}

// mergeIDs returns the lowest ids of some cursors, in order and each once.
func mergeIDs(limit int, cursors ...cursor) []file.BlockID {
	ids := make([]file.BlockID, 0, limit)
	for len(ids) < limit {
		var least *cursor
		for i := range cursors {
			if c := &cursors[i]; c.more() && (least == nil || before(c.entries[0].id, least.entries[0].id)) {
				least = c
			}
		}
		if least == nil {
			break
		}
		if id := least.entries[0].id; len(ids) == 0 || id != ids[len(ids)-1] {
			ids = append(ids, id)
		}
		least.entries = least.entries[1:]
	}
	return ids
}

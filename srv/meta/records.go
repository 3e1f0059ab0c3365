package meta

import (
	"cmp"
	"slices"
	"sync"

	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// records are the stored nodes and groups after some entry of the log. They are shared, and never changed.
type records struct {
	version uint64
	digest  uint64 // see dcpb.MetaMap.Digest
	nodes   []*command.MetaNode
	groups  []*command.MetaGroup

	mapped, sorted sync.Once
	whole          *dcpb.MetaMap
	byName         []*command.MetaNode // those that are not removed
}

// A recordCache follows the records by the events of the state machine. Nodes and groups are never deleted, and of two
// copies of a record the one with the higher version is the later, so events and a read may overlap in any order.
type recordCache struct {
	loaded   bool // it has all records, not only those of events
	version  uint64
	digest   uint64
	nodes    []*command.MetaNode  // by id
	groups   []*command.MetaGroup // by id
	snapshot *records             // nil after a change
}

func (c *recordCache) putNode(n *command.MetaNode) {
	i, found := slices.BinarySearchFunc(c.nodes, n, func(a, b *command.MetaNode) int { return cmp.Compare(a.Id, b.Id) })
	switch {
	case !found:
		c.nodes = slices.Insert(c.nodes, i, n)
	case c.nodes[i].Record > n.Record:
		return
	default:
		c.digest -= mapNode(c.nodes[i]).Digest()
		c.nodes[i] = n
	}
	c.digest += mapNode(n).Digest()
	c.version, c.snapshot = max(c.version, n.Record), nil
}

func (c *recordCache) putGroup(g *command.MetaGroup) {
	byID := func(a, b *command.MetaGroup) int { return cmp.Compare(a.Id, b.Id) }
	i, found := slices.BinarySearchFunc(c.groups, g, byID)
	switch {
	case !found:
		c.groups = slices.Insert(c.groups, i, g)
	case c.groups[i].Version > g.Version:
		return
	default:
		c.digest -= mapGroup(c.groups[i]).Digest()
		c.groups[i] = g
	}
	c.digest += mapGroup(g).Digest()
	c.version, c.snapshot = max(c.version, g.Version), nil
}

// read gives the records through one of a replica's ways to read, and fails if that does. They hold every command that
// was answered before, because the hub is told of an entry before its proposer is. Only the first read after the
// replica was opened or restored reads rows.
func (h *hub) read(view func(func(storage.Reader) error) error) (*records, error) {
	for {
		var nodes []*command.MetaNode
		var groups []*command.MetaGroup
		h.mu.Lock()
		loaded, restarts := h.cache.loaded, h.restarts
		h.mu.Unlock()
		err := view(func(r storage.Reader) error {
			if !loaded {
				nodes, groups = slices.Collect(meta.Nodes(r)), slices.Collect(meta.Groups(r))
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		if !loaded {
			h.load(nodes, groups, restarts)
		}
		if rec := h.snapshot(); rec != nil {
			return rec, nil
		}
	}
}

// load fills the cache, unless it is filled or the records may be of a state that has been replaced.
func (h *hub) load(nodes []*command.MetaNode, groups []*command.MetaGroup, restarts int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.cache.loaded || h.restarts != restarts {
		return
	}
	for _, n := range nodes {
		h.cache.putNode(n)
	}
	for _, g := range groups {
		h.cache.putGroup(g)
	}
	h.cache.loaded = true
}

// snapshot gives the cached records; nil if they are not loaded.
func (h *hub) snapshot() *records {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := &h.cache
	if c.loaded && c.snapshot == nil {
		c.snapshot = &records{
			version: c.version, digest: c.digest, nodes: slices.Clone(c.nodes), groups: slices.Clone(c.groups),
		}
	}
	return c.snapshot
}

// wholeMap gives the records as a map, which is shared like them.
func (r *records) wholeMap() *dcpb.MetaMap {
	r.mapped.Do(func() { r.whole = r.newerThan(0) })
	return r.whole
}

// newerThan gives the part of the map that has changed after a version.
func (r *records) newerThan(version uint64) *dcpb.MetaMap {
	m := &dcpb.MetaMap{Version: r.version}
	if version == r.version {
		return m
	}
	for _, n := range r.nodes {
		if n.Record > version {
			m.Nodes = append(m.Nodes, mapNode(n))
		}
	}
	for _, g := range r.groups {
		if g.Version > version {
			m.Groups = append(m.Groups, mapGroup(g))
		}
	}
	return m
}

// page picks up to limit nodes that are not removed, in the order of their names from first on, and sorts them by id.
func (r *records) page(first string, limit int) []*command.MetaNode {
	r.sorted.Do(func() {
		removed := func(n *command.MetaNode) bool { return n.State == command.MetaNode_STATE_REMOVED }
		r.byName = slices.DeleteFunc(slices.Clone(r.nodes), removed)
		slices.SortFunc(r.byName, func(a, b *command.MetaNode) int { return cmp.Compare(a.Name, b.Name) })
	})
	i, _ := slices.BinarySearchFunc(r.byName, first, func(n *command.MetaNode, name string) int {
		return cmp.Compare(n.Name, name)
	})
	page := slices.Clone(r.byName[i:][:min(limit, len(r.byName)-i)])
	slices.SortFunc(page, func(a, b *command.MetaNode) int { return cmp.Compare(a.Id, b.Id) })
	return page
}

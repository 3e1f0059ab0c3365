package replication

import (
	"context"
	"slices"
	"sort"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/storage"
	"missingos/storage/machine/data"
)

const (
	indexPage     = 2048 // rows that are read at a time to build the index
	chunkBits     = 16   // the low bits of a sequence number, in which the ids of a chunk differ
	maxPageChunks = 256  // a page of a blockSet that has more is split
)

// blockIndex lists the blocks of each node. It lives in the leader's memory: a new leader builds it from the block
// rows, and data.Placed events keep it current. It only says where to look. Every decision is made from the row.
// Pieces are listed under their own ids, which come after those of all blocks.
type blockIndex struct {
	mu       sync.Mutex
	nodes    map[dc.NodeID]*blockSet
	built    file.BlockID // the rows up to this one are in the index
	complete bool
	copysets copysets
	// While a page is being read, events wait in deferred. Applied first, they would be undone by the older page.
	reading  bool
	deferred []data.Placed
}

// build adds the next page of rows. Only one goroutine may call it.
func (x *blockIndex) build(local func(func(storage.Reader) error) error) (complete bool, err error) {
	x.mu.Lock()
	x.reading = true
	from := x.built
	x.mu.Unlock()
	var page []data.Holding
	err = local(func(rd storage.Reader) error { page = data.Holdings(rd, from, indexPage); return nil })
	x.mu.Lock()
	defer x.mu.Unlock()
	if err == nil {
		for _, h := range page {
			for _, n := range h.Nodes {
				x.addLocked(n, h.Block)
			}
			if len(h.Nodes) == file.Replicas && !file.Coded(h.Nodes) {
				x.copysets.add(h.Nodes[0], h.Nodes[1], h.Nodes[2])
			}
			x.built = h.Block
		}
		x.complete = len(page) < indexPage
	}
	for _, e := range x.deferred {
		x.applyLocked(e)
	}
	x.reading, x.deferred = false, nil
	return x.complete, err
}

// apply takes in a committed change.
func (x *blockIndex) apply(e data.Placed) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.reading {
		x.deferred = append(x.deferred, e)
		return
	}
	x.applyLocked(e)
}

func (x *blockIndex) applyLocked(e data.Placed) {
	for _, n := range e.Was {
		r := recordOf(e.Block, dc.NodeID(n))
		if set := x.nodes[r.Node]; set != nil && !slices.Contains(e.Now, n) {
			if set.remove(r.Block); len(set.pages) == 0 {
				delete(x.nodes, r.Node)
			}
		}
	}
	for _, n := range e.Now {
		x.addLocked(dc.NodeID(n), e.Block)
	}
	if len(e.Now) == file.Replicas && file.HolderOf(dc.NodeID(e.Now[0])).Code == 0 {
		x.copysets.add(dc.NodeID(e.Now[0]), dc.NodeID(e.Now[1]), dc.NodeID(e.Now[2]))
	}
}

func (x *blockIndex) addLocked(entry dc.NodeID, block file.BlockID) {
	n, id := nodeOf(entry), recordOf(block, entry).Block
	if x.nodes == nil {
		x.nodes = map[dc.NodeID]*blockSet{}
	}
	if x.nodes[n] == nil {
		x.nodes[n] = &blockSet{}
	}
	x.nodes[n].add(id)
}

// list gives up to limit of a node's blocks after one, in order, and tells whether they are its last. While the index
// is being built it stops where the index does, so a caller that continues later misses nothing.
func (x *blockIndex) list(n dc.NodeID, after file.BlockID, limit int) (ids []file.BlockID, last bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if set := x.nodes[n]; set != nil {
		ids = set.after(after, limit)
	}
	if !x.complete {
		return slices.DeleteFunc(ids, func(id file.BlockID) bool { return id.Compare(x.built) > 0 }), false
	}
	return ids, len(ids) < limit
}

// blockSet is an ordered set of block ids. A member numbers its blocks in sequence and gives them to few nodes, so
// most ids share a chunk with many others and take two bytes. A worker's ids are random, and each is a chunk. The
// chunks are therefore divided into pages, so that a change on the apply path shifts only a few.
type blockSet struct{ pages []chunkPage } // in order; none is empty

// pageOf returns the page that has an id's chunk or would take it, or 0 if there is none.
func (s *blockSet) pageOf(id file.BlockID) int {
	after := sort.Search(len(s.pages), func(i int) bool { return s.pages[i].chunks[0].base.Compare(id) > 0 })
	return max(after-1, 0)
}

func (s *blockSet) add(id file.BlockID) {
	at := s.pageOf(id)
	if len(s.pages) == 0 {
		s.pages = []chunkPage{{}}
	}
	s.pages[at].add(id)
	if chunks := s.pages[at].chunks; len(chunks) > maxPageChunks {
		lower, upper := slices.Clone(chunks[:len(chunks)/2]), slices.Clone(chunks[len(chunks)/2:])
		s.pages = slices.Replace(s.pages, at, at+1, chunkPage{lower}, chunkPage{upper})
	}
}

func (s *blockSet) remove(id file.BlockID) {
	if len(s.pages) == 0 {
		return
	}
	at := s.pageOf(id)
	page := &s.pages[at]
	page.remove(id)
	if len(page.chunks) == 0 {
		s.pages = slices.Delete(s.pages, at, at+1)
	} else if len(page.chunks) < cap(page.chunks)/4 { // ids hold the time, so an old page never fills again
		page.chunks = slices.Clone(page.chunks)
	}
}

func (s *blockSet) after(id file.BlockID, limit int) (ids []file.BlockID) {
	for at := s.pageOf(id); at < len(s.pages) && len(ids) < limit; at++ {
		ids = append(ids, s.pages[at].after(id, limit-len(ids))...)
	}
	return ids
}

type chunkPage struct{ chunks []blockChunk } // in order

type blockChunk struct {
	base file.BlockID // with the low bits zero
	low  []uint16     // sorted, never empty
}

func (p *chunkPage) find(id file.BlockID) (base file.BlockID, at int, found bool) {
	base = id
	base.Seq = id.Seq >> chunkBits << chunkBits
	at, found = slices.BinarySearchFunc(p.chunks, base, func(c blockChunk, base file.BlockID) int {
		return c.base.Compare(base)
	})
	return base, at, found
}

func (p *chunkPage) add(id file.BlockID) {
	base, at, found := p.find(id)
	if !found {
		p.chunks = slices.Insert(p.chunks, at, blockChunk{base: base})
	}
	c := &p.chunks[at]
	if i, found := slices.BinarySearch(c.low, uint16(id.Seq)); !found {
		c.low = slices.Insert(c.low, i, uint16(id.Seq))
	}
}

func (p *chunkPage) remove(id file.BlockID) {
	_, at, found := p.find(id)
	if !found {
		return
	}
	c := &p.chunks[at]
	if i, found := slices.BinarySearch(c.low, uint16(id.Seq)); found {
		c.low = slices.Delete(c.low, i, i+1)
	}
	if len(c.low) == 0 {
		p.chunks = slices.Delete(p.chunks, at, at+1)
	}
}

func (p *chunkPage) after(id file.BlockID, limit int) (ids []file.BlockID) {
	base, at, _ := p.find(id)
	for _, c := range p.chunks[at:] {
		low := c.low
		if c.base == base {
			i, found := slices.BinarySearch(low, uint16(id.Seq))
			if found {
				i++
			}
			low = low[i:]
		}
		for _, l := range low {
			if len(ids) == limit {
				return ids
			}
			ids = append(ids, file.BlockID{Node: c.base.Node, Boot: c.base.Boot, Seq: c.base.Seq | uint64(l)})
		}
	}
	return ids
}

// buildIndex reads all block rows once. It asks no node.
func (c *Manager) buildIndex(ctx context.Context) {
	for {
		complete, err := c.index.build(c.r.Local)
		chans.Wake(c.wakeFinder)
		wait := scanBetween
		if err != nil {
			c.say("cannot index the blocks: " + err.Error())
			wait = retryFirst
		}
		if complete || !retry.Sleep(ctx, wait) {
			return
		}
	}
}

// Hear takes in committed events. It runs on the apply path.
func (c *Manager) Hear(events []any) {
	for _, e := range events {
		if w, ok := e.(data.CopiesWanted); ok {
			c.hearWanted(w)
		}
		if changed, ok := e.(data.CodingChanged); ok {
			c.hearCoding(changed)
		}
		placed, ok := e.(data.Placed)
		if !ok {
			continue
		}
		c.index.apply(placed)
		c.searches.hear(placed)
		c.changes.Add(1)
		if slices.Contains(placed.Was, uint64(file.InBackup)) && !slices.Contains(placed.Now, uint64(file.InBackup)) {
			c.Recheck() // a restore has released the block, which now needs its other copies
		}
		// A late writer or an arriving slot can name a node after the walk over its blocks has passed.
		members := c.view.Load().members
		if slices.ContainsFunc(placed.Now, func(n uint64) bool { return members[nodeOf(dc.NodeID(n))].leaving() }) {
			c.Note(placed.Block, 0)
		}
	}
}

// Stored returns a page of the blocks that a node should have, as far as the index knows them.
func (c *Manager) Stored(n dc.NodeID, after file.BlockID) []file.BlockID {
	ids, _ := c.index.list(n, after, dc.MaxScanPage)
	return ids
}

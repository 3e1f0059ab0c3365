package blocks

import (
	"context"
	"iter"
	"sort"
	"time"

	"missingos/fs/datafs/internal/background"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// maxFetches are under way for one read, and as many ahead of all readers together.
const maxFetches = 8

// A Store reads blocks, on any node. client.Data is one.
type Store interface {
	ReadBlock(
		ctx context.Context, ino file.Ino, id file.BlockID, nodes []dc.NodeID, off int64, dst []byte,
	) (int, error)
	ExpectRead(id file.BlockID, off, n int64)
}

// Config is what a Cache needs.
type Config struct {
	Store  Store
	Node   dc.NodeID
	Worker bool // blocks are fetched as their reader
	Disk   Disk // optional
	// Permit checks a worker's reader for bytes that no store has checked for it.
	Permit func(context.Context, file.Ino) error
	// Background runs the fetches.
	Background *background.Group
}

// A Cache reads blocks for all files of a node.
type Cache struct {
	cfg   Config
	ahead chan struct{} // a token for each fetch that nobody waits for yet

	chunkTable
}

// New makes an empty Cache.
func New(cfg Config) *Cache {
	c := &Cache{cfg: cfg, ahead: make(chan struct{}, maxFetches)}
	c.regions = map[region][]*chunk{}
	return c
}

// A Source is the file of one read, and how it is read.
type Source struct {
	ino        file.Ino
	image      bool // of a disk, and not in a snapshot
	sequential bool
	reader     readerKey // on a worker
	permitted  bool      // the reader has been checked during this read
}

// A part is a piece of an extent that lies in one region.
type part struct {
	file.Extent
	own file.Range // of the block: all that the extent has of that region
}

// cut divides p where a chunk ends that has its first byte.
func (p part) cut(ch *chunk) (head, rest part) {
	head, rest = p, p
	head.Len = min(p.Len, ch.to-p.BlockOff)
	rest.Off, rest.BlockOff, rest.Len = p.Off+head.Len, p.BlockOff+head.Len, p.Len-head.Len
	return head, rest
}

// A wantedPart is a part that a read waits for.
type wantedPart struct {
	part
	chunk   *chunk // nil: the part is on this node
	fetches bool   // the chunk is fetched for it
}

// parts cuts what extents in blocks have of [from, to) so that each part lies in one region.
func parts(extents []file.Extent, from, to int64) iter.Seq[part] {
	return func(yield func(part) bool) {
		first := sort.Search(len(extents), func(i int) bool { return extents[i].End() > from })
		for _, e := range extents[first:] {
			if e.Off >= to {
				return
			}
			if len(e.Inline) > 0 {
				continue
			}
			for off, end := max(from, e.Off), min(to, e.End()); off < end; {
				p := file.Extent{Off: off, Block: e.Block, BlockOff: e.BlockOff + off - e.Off, Nodes: e.Nodes}
				p.Len = min(end-off, chunkBytes-p.BlockOff%chunkBytes)
				start := p.BlockOff - p.BlockOff%chunkBytes
				own := file.Range{From: max(start, e.BlockOff), To: min(start+chunkBytes, e.BlockOff+e.Len)}
				off += p.Len
				if !yield(part{p, own}) {
					return
				}
			}
		}
	}
}

func (c *Cache) isLocal(p part) bool {
	_, _, ok := c.localRecord(p)
	return ok
}

// localRecord finds the copy or data piece on this node that has all of p, and where p begins in it.
func (c *Cache) localRecord(p part) (record file.BlockID, off int64, ok bool) {
	for _, e := range p.Nodes {
		h := file.HolderOf(e)
		if h.Node != c.cfg.Node {
			continue
		}
		if h.Code == 0 {
			return p.Block, p.BlockOff, true
		}
		size := int64(h.PayloadBytes())
		if off := p.BlockOff - int64(h.Index)*size; off >= 0 && off+p.Len <= size {
			return h.Record(p.Block), off, true
		}
	}
	return record, 0, false
}

// readBlocks puts what extents have of [off, off+len(dst)) into dst. It calls begun when all that it needs is on its
// way.
func (c *Cache) readBlocks(
	ctx context.Context, src *Source, extents []file.Extent, off int64, dst []byte, begun func(),
) error {
	var queue []wantedPart
	defer func() {
		for _, w := range queue {
			c.leave(w.chunk)
		}
	}()
	drain := func(most int) error {
		for ; len(queue) > most; queue = queue[1:] {
			w := queue[0]
			if err := c.readPart(ctx, src, w, dst[w.Off-off:w.End()-off]); err != nil {
				return err
			}
			c.leave(w.chunk)
		}
		return nil
	}
	for p := range parts(extents, off, off+int64(len(dst))) {
		for p.Len > 0 {
			if err := drain(maxFetches - 1); err != nil {
				return err
			}
			var w wantedPart
			w, p = c.get(ctx, src, p)
			queue = append(queue, w)
		}
	}
	begun()
	return drain(0)
}

// readPart fills dst with w, from its chunk if it has one.
func (c *Cache) readPart(ctx context.Context, src *Source, w wantedPart, dst []byte) error {
	p, ch := w.part, w.chunk
	if ch == nil {
		n, err := c.cfg.Store.ReadBlock(ctx, src.ino, p.Block, p.Nodes, p.BlockOff, dst)
		return whole(p, n, err)
	}
	select {
	case <-ch.ready:
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "block.read", p.Block.String(), "%w", ctx.Err())
	}
	switch {
	case ch.err == nil:
	case w.fetches:
		return ch.err
	default: // it may have run out of time long before this read does, or been refused to another user or file
		return c.readBlocks(ctx, src, []file.Extent{p.Extent}, p.Off, dst, func() {})
	}
	if err := c.admit(ctx, src, ch); err != nil {
		return err
	}
	return whole(p, copy(dst, ch.data[min(p.BlockOff-ch.from, int64(len(ch.data))):]), nil)
}

func whole(p part, got int, err error) error {
	if err == nil && int64(got) < p.Len {
		return dc.Errorf(dc.Corrupt, "block.read", p.Block.String(),
			"the block is shorter than the extent that refers to it")
	}
	return err
}

// get finds the chunk in which p begins, or begins to fetch it. The caller must leave that chunk.
func (c *Cache) get(ctx context.Context, src *Source, p part) (w wantedPart, rest part) {
	if c.isLocal(p) {
		return wantedPart{part: p}, part{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	w.chunk = c.findLocked(p)
	if w.chunk == nil {
		from, to := c.rangeOf(p, src.sequential || c.missLocked(p.region()))
		w.chunk, w.fetches = c.addLocked(p, from, to), true
		c.cfg.Background.Go(c.fetcherLocked(ctx, *src, w.chunk, p))
	}
	w.chunk.awaited = time.Time{}
	w.chunk.users++
	w.part, rest = p.cut(w.chunk)
	return w, rest
}

// rangeOf tells what is fetched for p: its region if more of that is likely to be read, and otherwise the units that
// stores verify. A worker is given only the bytes that the file has.
func (c *Cache) rangeOf(p part, more bool) (from, to int64) {
	unit := int64(file.ChecksumBytes)
	if more {
		unit = chunkBytes
	}
	from, to = p.BlockOff/unit*unit, (p.BlockOff+p.Len+unit-1)/unit*unit
	if c.cfg.Worker {
		return max(from, p.own.From), min(to, p.own.To)
	}
	return from, to
}

// readAhead has [from, to) of a file fetched, or read from this node's disk, as far as its content is known and the
// bounds allow, and tells how far that is.
func (c *Cache) readAhead(ctx context.Context, src *Source, content *file.Content, from, to int64) int64 {
	to = min(to, content.To)
	var local []part
	count := 0
	for p := range parts(content.Extents, from, to) {
		count++
		if count > maxAwaited || !c.isLocal(p) && !c.fetchAhead(ctx, src, p) {
			to = p.Off
			break
		}
		if c.isLocal(p) {
			local = append(local, p)
		}
	}
	expect := func(context.Context) {
		for _, p := range local {
			record, off, _ := c.localRecord(p)
			c.cfg.Store.ExpectRead(record, off, p.Len)
		}
	}
	if len(local) > 0 {
		if !c.mayGoAhead() {
			return local[0].Off
		}
		c.goAhead(expect)
	}
	return to
}

// fetchAhead tells whether all of p is here or on its way.
func (c *Cache) fetchAhead(ctx context.Context, src *Source, p part) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for now := time.Now(); p.Len > 0; {
		ch := c.findLocked(p)
		if ch == nil {
			if !c.mayAwaitLocked(now) || !c.mayGoAhead() {
				return false
			}
			from, to := c.rangeOf(p, true)
			ch = c.addLocked(p, from, to)
			ch.awaited, c.awaited = now.Add(awaitedFor), append(c.awaited, ch)
			c.goAhead(c.fetcherLocked(ctx, *src, ch, p))
		}
		_, p = p.cut(ch)
	}
	return true
}

// mayGoAhead takes a token if there is one; goAhead gives it back.
func (c *Cache) mayGoAhead() bool {
	select {
	case c.ahead <- struct{}{}:
		return true
	default:
		return false
	}
}

func (c *Cache) goAhead(do func(context.Context)) {
	c.cfg.Background.Go(func(ctx context.Context) {
		defer func() { <-c.ahead }()
		do(ctx)
	})
}

// fetcherLocked returns what fetches the chunk of p for the reader of ctx. It may outlast that read.
func (c *Cache) fetcherLocked(ctx context.Context, src Source, ch *chunk, p part) func(context.Context) {
	who, _ := dc.PrincipalOf(ctx)
	snapshot := file.SnapshotOf(ctx)
	if c.cfg.Worker {
		ch.readers = []readerKey{src.reader}
	}
	return func(ctx context.Context) {
		if c.cfg.Worker {
			ctx = file.WithOffset(file.WithSnapshot(dc.WithPrincipal(ctx, who), snapshot), p.Off)
		}
		data, err := c.load(ctx, src, ch, p.Nodes)
		c.finish(ch, data, err)
	}
}

package datafs

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"
	"sort"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	chunkBytes = 1 * dc.MiB
	maxChunks  = 64 // kept of blocks of other nodes
	// maxAwaited of those have been fetched ahead and not read yet. They are spared for awaitedFor, so that many readers do not push out each other's.
	maxAwaited = maxChunks / 2
	awaitedFor = 2 * time.Second
	maxFetches = 8 // under way for one read, and as many ahead of all readers together
)

// blockCache reads blocks. Those of this node come straight from its store; of others it fetches aligned chunks, several at a time, and keeps the
// latest. Blocks never change, so nothing in it is ever stale.
type blockCache struct {
	blocks  Content
	node    dc.NodeID
	worker  bool // blocks are fetched as their reader
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup
	closing sync.RWMutex  // keeps additions to running apart from the wait for it
	ahead   chan struct{} // a token for each fetch that nobody waits for yet

	mu     sync.Mutex
	chunks []*chunk // least recently fetched first
}

// A chunkKey names the bytes [from, to) of a block.
type chunkKey struct {
	block    file.BlockID
	from, to int64
}

// A part is a piece of an extent that lies in one chunk.
type part struct {
	file.Extent
	own chunkKey // all that the extent has of that chunk
}

type chunk struct {
	key     chunkKey
	early   bool      // it was fetched ahead
	reader  string    // on a worker, the identity that it is fetched for
	awaited time.Time // until when it is spared; under mu
	ready   chan struct{}
	data    []byte // set before ready is closed
	err     error
}

// chunkBuffers has those that a short block left nearly empty.
var chunkBuffers = sync.Pool{New: func() any { return new([chunkBytes]byte) }}

func newBlockCache(blocks Content, node dc.NodeID) *blockCache {
	c := &blockCache{blocks: blocks, node: node, ahead: make(chan struct{}, maxFetches)}
	c.ctx, c.stop = context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(node)))
	return c
}

func (c *blockCache) close() {
	c.closing.Lock()
	c.stop()
	c.closing.Unlock()
	c.running.Wait()
}

// background runs do for dc.OpTimeout at most, and until the room closes.
func (c *blockCache) background(do func(context.Context)) {
	c.closing.RLock()
	defer c.closing.RUnlock()
	if c.ctx.Err() != nil { // claims are recalled and reclaimed until the client closes, which is later
		go do(c.ctx)
		return
	}
	c.running.Go(func() {
		ctx, cancel := context.WithTimeout(c.ctx, dc.OpTimeout)
		defer cancel()
		do(ctx)
	})
}

// parts cuts what extents in blocks have of [from, to) so that each part lies in one chunk.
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
				own := chunkKey{e.Block, max(start, e.BlockOff), min(start+chunkBytes, e.BlockOff+e.Len)}
				if off += p.Len; !yield(part{p, own}) {
					return
				}
			}
		}
	}
}

// keyOf tells what is fetched for p. A worker is given only the bytes that the file has.
func (c *blockCache) keyOf(p part) chunkKey {
	if c.worker {
		return p.own
	}
	from := p.BlockOff - p.BlockOff%chunkBytes
	return chunkKey{p.Block, from, from + chunkBytes}
}

// findLocked returns a chunk that has p, or nil.
func (c *blockCache) findLocked(p part) *chunk {
	for _, ch := range c.chunks {
		if k := ch.key; k.block == p.Block && k.from <= p.BlockOff && p.BlockOff+p.Len <= k.to {
			return ch
		}
	}
	return nil
}

func (c *blockCache) isLocal(p part) bool { return slices.Contains(p.Nodes, c.node) }

// read puts what extents of ino have of [off, off+len(dst)) into dst. It calls begun when all that it needs is on its way.
func (c *blockCache) read(ctx context.Context, ino file.Ino, extents []file.Extent, off int64, dst []byte, begun func()) error {
	type wanted struct {
		part  part
		chunk *chunk // nil: the part is on this node
	}
	var queue []wanted
	leave := func(most int) error {
		for ; len(queue) > most; queue = queue[1:] {
			p := queue[0].part
			if err := c.readPart(ctx, ino, p, queue[0].chunk, dst[p.Off-off:p.End()-off]); err != nil {
				return err
			}
		}
		return nil
	}
	for p := range parts(extents, off, off+int64(len(dst))) {
		if err := leave(maxFetches - 1); err != nil {
			return err
		}
		w := wanted{part: p}
		if !c.isLocal(p) {
			w.chunk = c.get(ctx, ino, p)
		}
		queue = append(queue, w)
	}
	begun()
	return leave(0)
}

// readPart fills dst with p, from its chunk if it has one.
func (c *blockCache) readPart(ctx context.Context, ino file.Ino, p part, ch *chunk, dst []byte) error {
	if ch == nil {
		n, err := c.blocks.ReadBlock(ctx, ino, p.Block, p.Nodes, p.BlockOff, dst)
		return whole(p, n, err)
	}
	select {
	case <-ch.ready:
	case <-ctx.Done():
		return dc.Errorf(dc.KindOf(ctx.Err()), "block.read", p.Block.String(), "%w", ctx.Err())
	}
	if ch.err != nil && ch.early { // it may have run out of time long before the reader does
		return c.readPart(ctx, ino, p, c.get(ctx, ino, p), dst)
	}
	if who, _ := dc.PrincipalOf(ctx); ch.err != nil && c.worker && ch.reader != who.Identity() { // another was refused
		return c.readPart(ctx, ino, p, c.get(ctx, ino, p), dst)
	}
	if c.worker && errors.Is(ch.err, dc.NotFound) && ch.key != p.own { // it was fetched for another extent
		return c.readPart(ctx, ino, p, c.get(ctx, ino, p), dst)
	}
	return whole(p, copy(dst, ch.data[min(p.BlockOff-ch.key.from, int64(len(ch.data))):]), ch.err)
}

func whole(p part, got int, err error) error {
	if err == nil && int64(got) < p.Len {
		return dc.Errorf(dc.Corrupt, "block.read", p.Block.String(),
			"the block is shorter than the extent that refers to it")
	}
	return err
}

// get finds the chunk of p or begins to fetch it.
func (c *blockCache) get(ctx context.Context, ino file.Ino, p part) *chunk {
	c.mu.Lock()
	defer c.mu.Unlock()
	ch := c.findLocked(p)
	if ch == nil {
		ch = c.addLocked(p, false)
		c.background(c.fetcher(ctx, ch, ino, p))
	}
	ch.awaited = time.Time{}
	return ch
}

// readAhead has [from, to) of a file fetched, or read from this node's disk, as far as its content is known and the bounds allow, and tells how far that is.
func (c *blockCache) readAhead(ctx context.Context, ino file.Ino, content *file.Content, from, to int64) int64 {
	to = min(to, content.To)
	var local []part
	count := 0
	for p := range parts(content.Extents, from, to) {
		if count++; count > maxAwaited || !c.isLocal(p) && !c.fetchAhead(ctx, ino, p) {
			to = p.Off
			break
		}
		if c.isLocal(p) {
			local = append(local, p)
		}
	}
	expect := func(context.Context) {
		for _, p := range local {
			c.blocks.ExpectRead(p.Block, p.BlockOff, p.Len)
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

// fetchAhead tells whether the chunk of p is here or on its way.
func (c *blockCache) fetchAhead(ctx context.Context, ino file.Ino, p part) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.findLocked(p) != nil {
		return true
	}
	now, awaited := time.Now(), 0
	for _, ch := range c.chunks {
		if now.Before(ch.awaited) {
			awaited++
		}
	}
	if awaited >= maxAwaited || !c.mayGoAhead() {
		return false
	}
	ch := c.addLocked(p, true)
	ch.awaited = now.Add(awaitedFor)
	c.goAhead(c.fetcher(ctx, ch, ino, p))
	return true
}

// mayGoAhead takes a token if there is one; goAhead gives it back.
func (c *blockCache) mayGoAhead() bool {
	select {
	case c.ahead <- struct{}{}:
		return true
	default:
		return false
	}
}

func (c *blockCache) goAhead(do func(context.Context)) {
	c.background(func(ctx context.Context) {
		defer func() { <-c.ahead }()
		do(ctx)
	})
}

// addLocked makes the chunk of p, in the place of the oldest that is not awaited if there are too many.
func (c *blockCache) addLocked(p part, early bool) *chunk {
	if len(c.chunks) >= maxChunks {
		now := time.Now()
		c.dropLocked(c.chunks[slices.IndexFunc(c.chunks, func(ch *chunk) bool { return !now.Before(ch.awaited) })])
	}
	ch := &chunk{key: c.keyOf(p), early: early, ready: make(chan struct{})}
	c.chunks = append(c.chunks, ch)
	return ch
}

func (c *blockCache) dropLocked(ch *chunk) {
	if i := slices.Index(c.chunks, ch); i >= 0 {
		c.chunks = slices.Delete(c.chunks, i, i+1)
	}
}

// fetcher returns what fetches the chunk of p for the reader of ctx. It may outlast that read.
func (c *blockCache) fetcher(ctx context.Context, ch *chunk, ino file.Ino, p part) func(context.Context) {
	if !c.worker {
		return func(ctx context.Context) { c.fetch(ctx, ch, ino, p.Nodes) }
	}
	who, _ := dc.PrincipalOf(ctx)
	ch.reader = who.Identity()
	snapshot := file.SnapshotOf(ctx)
	return func(ctx context.Context) {
		ctx = file.WithSnapshot(ctx, snapshot)
		c.fetch(file.WithOffset(dc.WithPrincipal(ctx, who), p.Off), ch, ino, p.Nodes)
	}
}

func (c *blockCache) fetch(ctx context.Context, ch *chunk, ino file.Ino, nodes []dc.NodeID) {
	defer close(ch.ready)
	buf := chunkBuffers.Get().(*[chunkBytes]byte)
	n, err := c.blocks.ReadBlock(ctx, ino, ch.key.block, nodes, ch.key.from, buf[:ch.key.to-ch.key.from])
	if ch.data, ch.err = buf[:n], err; n < chunkBytes/2 {
		ch.data = bytes.Clone(ch.data)
		chunkBuffers.Put(buf)
	}
	if err != nil { // the next reader tries again
		c.mu.Lock()
		defer c.mu.Unlock()
		c.dropLocked(ch)
	}
}

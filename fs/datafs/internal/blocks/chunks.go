package blocks

import (
	"container/list"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	chunkBytes     = 1 * dc.MiB
	maxCachedBytes = 64 * dc.MiB // in memory, of blocks of other nodes
	leastChunkCost = 4 * dc.KiB  // so the number of chunks is bounded too
	// maxAwaited chunks have been fetched ahead and not read yet. They are spared for awaitedFor, so that many readers
	// do not push out each other's.
	maxAwaited = 32
	awaitedFor = 2 * time.Second
	// The rest of a region is fetched when nearMisses of the last recentMisses have been in it.
	recentMisses = 64
	nearMisses   = 3
)

// A region is the aligned chunkBytes of a block that begin at from.
type region struct {
	block file.BlockID
	from  int64
}

func (p part) region() region { return region{p.Block, p.BlockOff - p.BlockOff%chunkBytes} }

// A chunk is what one fetch brings: the bytes [from, to) of a block, in one region.
type chunk struct {
	region   region
	from, to int64
	ready    chan struct{}
	data     []byte // set before ready is closed; shorter if the block ends
	err      error

	// Under the table's lock:
	readers []readerKey   // on a worker, for whom the members have allowed it
	at      *list.Element // nil once it is dropped
	cost    int64
	users   int       // its fetch and the reads that have it; the last to leave a dropped chunk frees its buffer
	awaited time.Time // until when it is spared
}

var chunkBuffers = sync.Pool{New: func() any { return new([chunkBytes]byte) }}

func newChunkBuffer(size int64) []byte {
	if size < chunkBytes/2 {
		return make([]byte, size)
	}
	return chunkBuffers.Get().(*[chunkBytes]byte)[:size]
}

func freeChunkBuffer(buf []byte) {
	if cap(buf) == chunkBytes {
		chunkBuffers.Put((*[chunkBytes]byte)(buf[:chunkBytes]))
	}
}

// A chunkTable has the chunks in memory, and those on their way. No two overlap.
type chunkTable struct {
	mu      sync.Mutex
	regions map[region][]*chunk // by offset
	order   list.List           // of *chunk, least recently fetched first
	bytes   int64
	awaited []*chunk
	missed  [recentMisses]region
	misses  uint
}

// searchChunks gives the position of the chunk that has the byte at off, or would have it.
func searchChunks(chunks []*chunk, off int64) (int, bool) {
	return slices.BinarySearchFunc(chunks, off, func(ch *chunk, off int64) int {
		switch {
		case ch.to <= off:
			return -1
		case ch.from > off:
			return 1
		}
		return 0
	})
}

// findLocked returns the chunk that has the first byte of p, or nil.
func (t *chunkTable) findLocked(p part) *chunk {
	chunks := t.regions[p.region()]
	if i, found := searchChunks(chunks, p.BlockOff); found {
		return chunks[i]
	}
	return nil
}

// missLocked notes a miss, and tells whether there have been several in that region lately.
func (t *chunkTable) missLocked(r region) bool {
	near := 0
	for _, earlier := range &t.missed {
		if earlier == r {
			near++
		}
	}
	t.missed[t.misses%recentMisses] = r
	t.misses++
	return near >= nearMisses
}

// addLocked makes a chunk with the first byte of p, and as much of [from, to) around it as no other chunk has. Its
// fetch is its first user.
func (t *chunkTable) addLocked(p part, from, to int64) *chunk {
	ch := &chunk{region: p.region(), from: from, to: to, ready: make(chan struct{}), users: 1}
	chunks := t.regions[ch.region]
	i, _ := searchChunks(chunks, p.BlockOff)
	if i > 0 {
		ch.from = max(from, chunks[i-1].to)
	}
	if i < len(chunks) {
		ch.to = min(to, chunks[i].from)
	}
	t.regions[ch.region], ch.at = slices.Insert(chunks, i, ch), t.order.PushBack(ch)
	t.chargeLocked(ch, ch.to-ch.from)
	return ch
}

// chargeLocked sets the size of a chunk. If that is too much, it drops the oldest that are not awaited.
func (t *chunkTable) chargeLocked(ch *chunk, size int64) {
	size = max(size, leastChunkCost)
	t.bytes, ch.cost = t.bytes+size-ch.cost, size
	now := time.Now()
	for at := t.order.Front(); at != nil && t.bytes > maxCachedBytes; {
		old := at.Value.(*chunk)
		at = at.Next()
		if !now.Before(old.awaited) {
			t.dropLocked(old)
		}
	}
}

func (t *chunkTable) dropLocked(ch *chunk) {
	chunks := t.regions[ch.region]
	if i, _ := searchChunks(chunks, ch.from); len(chunks) > 1 {
		t.regions[ch.region] = slices.Delete(chunks, i, i+1)
	} else {
		delete(t.regions, ch.region)
	}
	t.order.Remove(ch.at)
	t.bytes -= ch.cost
	ch.at, ch.awaited = nil, time.Time{}
	ch.freeLocked()
}

// mayAwaitLocked tells whether one more chunk may be fetched ahead.
func (t *chunkTable) mayAwaitLocked(now time.Time) bool {
	t.awaited = slices.DeleteFunc(t.awaited, func(ch *chunk) bool { return !now.Before(ch.awaited) })
	return len(t.awaited) < maxAwaited
}

// finish ends the fetch of a chunk. After an error the next reader tries again.
func (t *chunkTable) finish(ch *chunk, data []byte, err error) {
	defer t.leave(ch)
	t.mu.Lock()
	defer t.mu.Unlock()
	ch.data, ch.err = data, err
	close(ch.ready)
	switch {
	case ch.at == nil:
	case err != nil:
		t.dropLocked(ch)
	default:
		t.chargeLocked(ch, int64(cap(data)))
	}
}

// leave ends one use of a chunk, which may be nil.
func (t *chunkTable) leave(ch *chunk) {
	if ch == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	ch.users--
	ch.freeLocked()
}

func (ch *chunk) freeLocked() {
	if ch.users == 0 && ch.at == nil {
		freeChunkBuffer(ch.data)
		ch.data = nil
	}
}

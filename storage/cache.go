package storage

import (
	"bytes"
	"iter"
	"sync"
	"sync/atomic"

	"missingos/srv/dc"
)

// A cache keeps rows that were read lately, present or known to be absent, so that hot rows cost no search through Badger's tables:
// measured, two thirds of what applying a small change cost. Only reads bring rows in; a write replaces what is kept of its row. So rows that are
// written and hardly ever read, such as history, never crowd it.
//
// A kept row is the row's state from the version `since` on until `through`, the version the whole cache is at. The apply path moves through
// forward together with the rows it writes, before the shard's applied index moves, so no reader is ever ahead of it; a reader that is
// behind since asks Badger.
//
// It has two halves: rows go into the young one and are moved there when they are used; when it is full it becomes the old one, and what was left in
// that is forgotten.
type cache struct {
	mu         sync.Mutex
	limit      int // bytes of each half
	through    dc.Index
	young, old map[string]*cachedRow
	bytes      int // of young
}

type cachedRow struct {
	key   string
	value []byte // immutable
	there bool
	since dc.Index
}

// bytes is about what the row costs.
func (r *cachedRow) bytes() int { return len(r.key) + len(r.value) + 112 }

func newCache(limit int, at dc.Index) *cache {
	return &cache{limit: limit / 2, through: at, young: map[string]*cachedRow{}}
}

func (c *cache) resize(limit int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = limit / 2
}

// get finds a row as of version at.
func (c *cache) get(key []byte, at dc.Index) (cachedRow, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	row := c.findLocked(key)
	if row == nil {
		return cachedRow{}, false
	}
	c.ageLocked()
	return *row, row.since <= at
}

// findLocked gives the row of a key, which is young then; nil if none is kept.
func (c *cache) findLocked(key []byte) *cachedRow {
	row := c.young[string(key)]
	if row == nil {
		if row = c.old[string(key)]; row != nil {
			delete(c.old, row.key)
			c.young[row.key], c.bytes = row, c.bytes+row.bytes()
		}
	}
	return row
}

func (c *cache) ageLocked() {
	if c.bytes > c.limit {
		c.old, c.young, c.bytes = c.young, map[string]*cachedRow{}, 0
	}
}

func (c *cache) fits(key, value []byte) bool { return len(key)+len(value) <= c.limit/16 }

// fill keeps what Badger said of a row as of version at, unless something was written since. value must not change any more.
func (c *cache) fill(key, value []byte, there bool, at dc.Index) {
	if key[0] == shardKeys && !bytes.HasPrefix(key, []byte(segmentPrefix)) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if at == c.through && c.fits(key, value) && c.findLocked(key) == nil {
		row := &cachedRow{key: string(key), value: value, there: there, since: at}
		c.young[row.key], c.bytes = row, c.bytes+row.bytes()
	}
	c.ageLocked()
}

// advance takes over what was written up to version at.
func (c *cache) advance(rows *rowMap, at dc.Index) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.through = at
	for r := range rows.all {
		switch row := c.findLocked(r.key); {
		case row == nil:
		case c.fits(r.key, r.value):
			c.bytes += len(r.value) - len(row.value)
			row.value, row.there, row.since = r.value, !r.dropped, at
		default:
			c.bytes -= row.bytes()
			delete(c.young, row.key)
		}
		c.ageLocked()
	}
}

// A cachedReader reads a generation's state after one entry, by way of its cache and its recent rows. Badger is asked only for what those lack.
type cachedReader struct {
	g      *generation
	at     dc.Index
	recent *recent // of that state; nil if Badger has all of it
	disk   reader  // its transaction is begun when it is needed

	advanced *atomic.Bool // as of a reader
}

func (r *cachedReader) badger() reader {
	if r.disk.txn == nil {
		r.disk = r.g.reader(r.recent.version(r.at))
		r.disk.advanced = r.advanced
	}
	return r.disk
}

func (r *cachedReader) close() {
	if r.disk.txn != nil {
		r.disk.close()
	}
}

func (r *cachedReader) Get(key []byte) ([]byte, bool) {
	if row, ok := r.g.cache.get(key, r.at); ok {
		return bytes.Clone(row.value), row.there
	}
	if r.recent != nil {
		if row, ok := r.recent.rows.lookup(key); ok {
			r.g.cache.fill(key, row.value, !row.dropped, r.at)
			return bytes.Clone(row.value), !row.dropped
		}
	}
	value, there := r.badger().Get(key)
	r.g.cache.fill(key, bytes.Clone(value), there, r.at)
	return value, there
}

func (r *cachedReader) Scan(s Span) iter.Seq2[[]byte, []byte] {
	if r.recent == nil {
		return r.badger().Scan(s)
	}
	both := &overlay{base: r.badger(), rows: r.recent.rows}
	return func(yield func(key, value []byte) bool) { both.scan(s, yield) }
}

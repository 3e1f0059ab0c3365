package lock

import (
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// cachedBytes bounds the revisions that a cached view remembers; at the bound it starts again.
const cachedBytes = 32 * dc.MiB

// A cachedView remembers the revisions that were read through it.
type cachedView struct {
	storage.Reader
	revisions map[uint64]*command.LockHistory
	bytes     int
}

// Cached returns a view for one goroutine that asks this package about the past of many files. Without it, a revision
// that has deleted thousands of keys is decoded once for each of them.
func Cached(view storage.Reader) storage.Reader { return &cachedView{Reader: view} }

func (c *cachedView) revision(rev uint64) *command.LockHistory {
	h, known := c.revisions[rev]
	if !known {
		if c.revisions == nil || c.bytes > cachedBytes {
			c.revisions, c.bytes = map[uint64]*command.LockHistory{}, 0
		}
		h = revision(c.Reader, rev)
		c.revisions[rev] = h
		c.bytes += h.SizeVT() + len(h.GetEvents())*dc.KiB/2 // for the structs
	}
	return h
}

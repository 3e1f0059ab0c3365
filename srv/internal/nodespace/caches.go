package nodespace

import (
	"slices"
	"sync"
	"sync/atomic"
)

// A Cache has files on the node's drive that can be made again.
type Cache interface {
	// Reclaimable is how much of the drive the cache would give up. It does not use the drive.
	Reclaimable() (bytes, files int64)
	// CheckSpace has the cache shrink soon if the drive has filled. It does not block.
	CheckSpace()
	// Release deletes files until enough returns true, or none is left.
	Release(enough func() bool)
}

// Caches is all the caches of a node as one. It is safe for concurrent use, and the zero value has none.
type Caches struct {
	adding sync.Mutex
	all    atomic.Pointer[[]Cache]
}

// Add adds a cache, which gives way after the earlier ones.
func (c *Caches) Add(cache Cache) {
	c.adding.Lock()
	defer c.adding.Unlock()
	c.all.Store(new(append(slices.Clone(c.list()), cache)))
}

func (c *Caches) list() []Cache {
	if all := c.all.Load(); all != nil {
		return *all
	}
	return nil
}

// Reclaimable implements [Cache].
func (c *Caches) Reclaimable() (bytes, files int64) {
	for _, cache := range c.list() {
		b, f := cache.Reclaimable()
		bytes, files = bytes+b, files+f
	}
	return bytes, files
}

// CheckSpace implements [Cache].
func (c *Caches) CheckSpace() {
	for _, cache := range c.list() {
		cache.CheckSpace()
	}
}

// Release implements [Cache].
func (c *Caches) Release(enough func() bool) {
	for _, cache := range c.list() {
		cache.Release(enough)
	}
}

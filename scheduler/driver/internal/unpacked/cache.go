package unpacked

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// WholeFile marks an image as complete.
const WholeFile = "config"

// A Cache is safe for concurrent use.
type Cache struct {
	dir    string
	statfs func(string, *unix.Statfs_t) error
	wake   chan struct{}
	drive  atomic.Pointer[Drive] // nil until Start

	unusedImages, unusedBytes, unusedFiles, usedBytes atomic.Int64

	mu      sync.Mutex
	images  map[string]*image // by the name of the directory
	changed chan struct{}     // closed when an image may have become free
}

type image struct {
	size     size
	counted  bool // size is known
	lastUsed time.Time
	holders  int
	claimed  bool // somebody prepares or counts it
	deleters int
	partial  bool // it is incomplete, and is to be deleted whatever the free space
	gone     bool // one of its deleters has finished
	stuck    bool // its deletion has failed, and only Prune tries again
}

func (i *image) isUnused() bool { return i.holders == 0 && !i.claimed && !i.gone && !i.stuck }

// A Holder is a task, whose images are not removed. The zero value holds none.
type Holder struct {
	names []string // this and ended are guarded by the cache's lock
	ended bool
}

// New makes the cache of a directory, without using the drive.
func New(dir string) *Cache {
	return &Cache{
		dir: dir, statfs: unix.Statfs, wake: make(chan struct{}, 1),
		images: map[string]*image{}, changed: make(chan struct{}),
	}
}

// Use calls prepare while nobody else changes an image, and then keeps that for h, which may be nil. prepare is told
// whether a task is using the image, and tells whether it has unpacked it. It leaves no new image if it fails.
func (c *Cache) Use(
	ctx context.Context, name string, h *Holder, prepare func(dir string, held bool) (unpacked bool, _ error),
) error {
	var held, counted bool
	for wait := c.claim(name, &held, &counted); wait != nil; wait = c.claim(name, &held, &counted) {
		select {
		case <-wait:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	dir := filepath.Join(c.dir, name)
	unpacked, err := prepare(dir, held)
	var s size
	if counted = counted && !unpacked; err == nil && !counted {
		s = sizeOf(dir, nil)
	}
	whole := err == nil || isWhole(dir)
	c.update(name, func(i *image) {
		i.claimed, i.partial, i.stuck, i.lastUsed = false, !whole, false, time.Now()
		if !whole || err == nil && !counted {
			i.size, i.counted = s, true
		}
		if err == nil {
			h.addLocked(name, i)
		}
	})
	if !whole {
		c.wakeUp()
	}
	return err
}

// claim returns nil if the image is the caller's now, and otherwise what to wait for.
func (c *Cache) claim(name string, held, counted *bool) (wait <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := c.images[name]; i != nil && (i.claimed || i.deleters > 0) {
		return c.changed
	}
	c.updateLocked(name, func(i *image) { i.claimed, *held, *counted = true, i.holders > 0, i.counted })
	return nil
}

func isWhole(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, WholeFile))
	return !os.IsNotExist(err)
}

func (h *Holder) addLocked(name string, i *image) {
	if h != nil && !h.ended && !slices.Contains(h.names, name) {
		h.names = append(h.names, name)
		i.holders++
	}
}

// Hold keeps an image for a task that an earlier daemon has started. It must come before Start.
func (c *Cache) Hold(name string, h *Holder) {
	c.update(name, func(i *image) { h.addLocked(name, i) })
}

// Drop ends the use of a holder's images, also of one that is still being prepared. It can be repeated.
func (c *Cache) Drop(h *Holder) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range h.names {
		c.updateLocked(name, func(i *image) { i.holders, i.lastUsed = i.holders-1, time.Now() })
	}
	h.names, h.ended = nil, true
}

func (c *Cache) update(name string, change func(*image)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.updateLocked(name, change)
}

// updateLocked changes the record of an image, which it makes if there is none, and keeps the sums right.
func (c *Cache) updateLocked(name string, change func(*image)) {
	i := c.images[name]
	before := i.share()
	if i == nil {
		i = &image{}
		c.images[name] = i
	}
	wasBusy := i.claimed || i.deleters > 0
	change(i)
	after := i.share()
	c.unusedImages.Add(after.unusedImages - before.unusedImages)
	c.unusedBytes.Add(after.unusedBytes - before.unusedBytes)
	c.unusedFiles.Add(after.unusedFiles - before.unusedFiles)
	c.usedBytes.Add(after.usedBytes - before.usedBytes)
	if i.gone && i.deleters == 0 {
		delete(c.images, name)
	}
	if wasBusy && !i.claimed && i.deleters == 0 {
		close(c.changed)
		c.changed = make(chan struct{})
	}
}

// A share is what an image adds to the sums of its cache.
type share struct{ unusedImages, unusedBytes, unusedFiles, usedBytes int64 }

func (i *image) share() share {
	switch {
	case i == nil || i.gone:
		return share{}
	case i.isUnused():
		return share{unusedImages: 1, unusedBytes: max(i.size.Bytes, 0), unusedFiles: max(i.size.Files, 0)}
	}
	return share{usedBytes: max(i.size.Bytes, 0)}
}

// Reclaimable is how much of the node's drive the unused images take. It does not use the drive.
func (c *Cache) Reclaimable() (bytes, files int64) {
	if !c.sharesDrive() {
		return 0, 0
	}
	return c.unusedBytes.Load(), c.unusedFiles.Load()
}

// HeldBytes is how much of the node's drive the other images take.
func (c *Cache) HeldBytes() int64 {
	if !c.sharesDrive() {
		return 0
	}
	return c.usedBytes.Load()
}

package unpacked

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/reserve"
)

// This file decides when images give way.

const (
	// Unused images leave spareBytes free beyond what new blocks need, or one in spareShare of a small drive. That is
	// for the files of tasks and of other programs, which ask nobody for space.
	spareBytes = 4 * dc.GiB
	spareShare = 4
	// recentUse is how long an image may take that space all the same, so that a series of short tasks unpacks it once.
	recentUse = 10 * time.Minute
	// However empty the drive, at most maxUnused images are unused. They take one in unusedShare of its bytes, or more
	// if they are recent.
	maxUnused   = 64
	unusedShare = 10
	// Unused images leave one in inodeShare of the inodes free.
	inodeShare = 8
	// leastInodes is twice the largest reserve of inodes. With few inodes, unpacking leaves a third of them.
	leastInodes = 2048
)

// A Drive describes the filesystem of the node.
type Drive struct {
	// ReserveBytes is the node's reserve. If it is 0, or the images have another filesystem, it is dc.ImageReserve.
	ReserveBytes int64
	// Release has all the node's caches give way, this one included, until enough returns true. It may be nil.
	Release func(enough func() bool)

	shared bool // the images are on it
}

// Start lets images be removed for space, once those of all running tasks are held. The caller must then call Run.
func (c *Cache) Start(d Drive) {
	var node, own unix.Stat_t
	d.shared = unix.Stat(filepath.Dir(c.dir), &node) != nil || unix.Stat(c.dir, &own) != nil || node.Dev == own.Dev
	if !d.shared {
		d = Drive{}
	}
	entries, _ := os.ReadDir(c.dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			whole := isWhole(filepath.Join(c.dir, e.Name()))
			c.update(e.Name(), func(i *image) { i.lastUsed, i.partial = info.ModTime(), !whole })
		}
	}
	c.drive.Store(&d)
}

func (c *Cache) sharesDrive() bool {
	d := c.drive.Load()
	return d != nil && d.shared
}

// Run counts the images of earlier daemons, and removes unused ones as the drive fills, until stop is closed.
func (c *Cache) Run(stop <-chan struct{}) {
	for !isClosed(stop) {
		c.shrink(stop)
		if c.countOne(stop) {
			continue
		}
		select {
		case <-c.wake:
		case <-stop:
		}
	}
}

// countOne tells whether it has found an image without a size.
func (c *Cache) countOne(stop <-chan struct{}) bool {
	var name string
	c.mu.Lock()
	for n, i := range c.images {
		if !i.counted && !i.claimed && i.deleters == 0 {
			name = n
			c.updateLocked(name, func(i *image) { i.claimed = true })
			break
		}
	}
	c.mu.Unlock()
	if name == "" {
		return false
	}
	s := sizeOf(filepath.Join(c.dir, name), stop)
	c.update(name, func(i *image) { i.size, i.counted, i.claimed = s, true, false })
	return true
}

// CheckSpace has unused images removed soon if the drive has filled. It does not block.
func (c *Cache) CheckSpace() {
	if c.unusedImages.Load() > 0 {
		c.wakeUp()
	}
}

func (c *Cache) wakeUp() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// A measurement is the state of the images' filesystem.
type measurement struct {
	freeBytes, totalBytes, reserveBytes int64
	freeInodes, inodes                  uint64 // both are 0 if their number is not fixed
}

func (c *Cache) measure() (m measurement, ok bool) {
	var st unix.Statfs_t
	if c.statfs(c.dir, &st) != nil {
		return m, false
	}
	m = measurement{
		freeBytes: int64(st.Bavail) * int64(st.Bsize), totalBytes: int64(st.Blocks) * int64(st.Bsize),
		reserveBytes: dc.ImageReserve, freeInodes: st.Ffree, inodes: st.Files,
	}
	if d := c.drive.Load(); d != nil && d.ReserveBytes > 0 {
		m.reserveBytes = d.ReserveBytes
	}
	return m, true
}

// shrink finishes deletions, and removes whole images while the drive is too full or too many are unused.
func (c *Cache) shrink(stop <-chan struct{}) {
	for !isClosed(stop) {
		var usedBefore time.Time
		if m, ok := c.measure(); ok {
			headroom := reserve.Headroom(m.reserveBytes)
			switch above := m.freeBytes - m.reserveBytes - headroom; {
			case above < headroom || m.freeInodes < m.inodes/inodeShare || c.unusedImages.Load() > maxUnused:
				usedBefore = always
			case above < min(spareBytes, m.totalBytes/spareShare) || c.unusedBytes.Load() > m.totalBytes/unusedShare:
				usedBefore = time.Now().Add(-recentUse)
			}
		}
		name := c.choose(usedBefore)
		if name == "" {
			return
		}
		_ = c.delete(name, func() bool { return isClosed(stop) }) // Prune tries again, and reports it
	}
}

// Release deletes files of unused images from the node's drive, until enough returns true or none is left.
func (c *Cache) Release(enough func() bool) {
	if c.sharesDrive() {
		c.release(enough)
	}
}

func (c *Cache) release(enough func() bool) {
	for !enough() {
		name := c.choose(always)
		if name == "" {
			return
		}
		_ = c.delete(name, enough) // Prune tries again, and reports it
		c.wakeUp()                 // for the rest of the image
	}
}

// MakeRoom is called before so many bytes of an image are written. It has the node's caches give way if need be, and
// fails if the node would otherwise become full.
func (c *Cache) MakeRoom(bytes int64) error {
	var err error
	enough := func() bool {
		m, ok := c.measure()
		switch err = nil; {
		case !ok:
		case m.freeBytes-bytes < m.reserveBytes+reserve.Headroom(m.reserveBytes)/4: // a full node recovers there
			err = fmt.Errorf("the node's drive has no space for it: %d MiB are free, and its reserve is %d MiB",
				m.freeBytes/dc.MiB, m.reserveBytes/dc.MiB)
		case m.freeInodes < min(leastInodes, m.inodes/3):
			err = fmt.Errorf("the node's drive has no inodes for it: %d are free", m.freeInodes)
		}
		return err == nil
	}
	d := c.drive.Load()
	if enough() || d == nil {
		return err
	}
	if d.Release != nil {
		d.Release(enough)
	} else {
		c.release(enough)
	}
	enough()
	return err
}

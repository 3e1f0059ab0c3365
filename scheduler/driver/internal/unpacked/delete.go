package unpacked

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// A deletion asks whether to go on after so much.
const (
	stepFiles = 64
	stepBytes = dc.MiB
)

// always is later than every use of an image.
var always = time.Unix(math.MaxInt32*4, 0)

// choose returns an incomplete image, or else the unused one whose last use is the earliest before a time. It returns
// "" if there is none. The caller must call delete. Several may do so for one image, so that a write that needs space
// does not wait for a deletion in the background.
func (c *Cache) choose(usedBefore time.Time) (name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n, i := range c.images {
		if i.isUnused() && i.partial {
			name = n
			break
		}
		if i.isUnused() && i.lastUsed.Before(usedBefore) && !usedBefore.IsZero() {
			name, usedBefore = n, i.lastUsed
		}
	}
	if name != "" {
		c.updateLocked(name, (*image).beginDeletion)
	}
	return name
}

func (i *image) beginDeletion() { i.deleters, i.partial = i.deleters+1, true }

// delete removes the files of an image until enough returns true, and then the image if it has not.
func (c *Cache) delete(name string, enough func() bool) (err error) {
	dir, paused := filepath.Join(c.dir, name), false
	for _, file := range []string{WholeFile, sizeFile} {
		if failed := os.Remove(filepath.Join(dir, file)); !errors.Is(failed, unix.ENOTDIR) && !os.IsNotExist(failed) {
			err = errors.Join(err, failed)
		}
	}
	if err == nil {
		paused = c.deleteFiles(name, enough)
	}
	if err == nil && !paused {
		err = os.RemoveAll(dir)
	}
	c.update(name, func(i *image) {
		i.deleters, i.stuck, i.gone = i.deleters-1, err != nil, i.gone || err == nil && !paused
	})
	return err
}

// deleteFiles leaves the directories, and whatever fails, to os.RemoveAll.
func (c *Cache) deleteFiles(name string, enough func() bool) (paused bool) {
	var freed size
	note := func() {
		c.update(name, func(i *image) { i.size = size{i.size.Bytes - freed.Bytes, i.size.Files - freed.Files} })
		freed = size{}
	}
	defer note()
	_ = filepath.WalkDir(filepath.Join(c.dir, name), func(path string, e fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err != nil || e.IsDir() || unix.Lstat(path, &st) != nil || unix.Unlink(path) != nil || st.Nlink > 1 {
			return nil
		}
		freed = size{freed.Bytes + st.Blocks*512, freed.Files + 1}
		if freed.Bytes < stepBytes && freed.Files < stepFiles {
			return nil
		}
		note()
		if paused = enough(); paused {
			return fs.SkipAll
		}
		return nil
	})
	return paused
}

// Prune removes the images that nobody has asked for or held since a time, unless needed says otherwise. It also tries
// again what has failed before.
func (c *Cache) Prune(usedBefore time.Time, needed func(dir string) bool) (err error) {
	names := map[string]bool{}
	c.mu.Lock()
	for name := range c.images { // an operator may have deleted one
		names[name] = true
	}
	c.mu.Unlock()
	entries, _ := os.ReadDir(c.dir)
	for _, e := range entries {
		names[e.Name()] = true
	}
	for name := range names {
		dir := filepath.Join(c.dir, name)
		info, failed := os.Stat(dir)
		if needed(dir) || failed != nil && !os.IsNotExist(failed) {
			continue
		}
		var chosen bool
		c.update(name, func(i *image) {
			old := failed != nil || info.ModTime().Before(usedBefore) && i.lastUsed.Before(usedBefore)
			if chosen = (old || i.partial) && i.holders == 0 && !i.claimed; chosen {
				i.beginDeletion()
			} else if i.lastUsed.IsZero() && failed == nil {
				i.lastUsed = info.ModTime()
			}
		})
		if chosen {
			err = errors.Join(err, c.delete(name, func() bool { return false }))
		}
	}
	return err
}

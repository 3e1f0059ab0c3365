package block

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// maxOpenSegments is how many segments of a store stay open, unless more are in use at once.
const maxOpenSegments = 256

// A fileCache opens the segments of a store on demand, and closes the least recently used.
type fileCache struct {
	dir   *os.Root // its path can come to lead to another disk
	limit int

	mu    sync.Mutex
	open  map[*segmentFile]bool // nil once it is closed
	clock uint64
}

// A segmentFile is the file of a segment, open or not. Once it is removed, its methods return os.ErrClosed.
type segmentFile struct {
	cache *fileCache
	name  string

	// These are under the cache's mu.
	file    *os.File
	users   int
	usedAt  uint64
	removed bool
}

func segmentName(n uint32) string { return fmt.Sprintf("seg-%08d", n) }

func (c *fileCache) segment(n uint32) *segmentFile {
	return &segmentFile{cache: c, name: segmentName(n)}
}

func (c *fileCache) close() error {
	c.mu.Lock()
	var files []*os.File
	for f := range c.open {
		files = append(files, f.detachLocked())
	}
	c.open = nil
	c.mu.Unlock()
	err := c.dir.Close()
	for _, f := range files {
		err = errors.Join(err, f.Close())
	}
	return err
}

// acquire keeps the file open until release.
func (f *segmentFile) acquire(flags int) (*os.File, error) {
	if file, err := f.use(nil); file != nil || err != nil {
		return file, err
	}
	opened, openErr := f.cache.dir.OpenFile(f.name, os.O_RDWR|flags, 0o600)
	file, err := f.use(opened)
	if opened != nil && opened != file {
		_ = opened.Close() // another call has opened or removed it meanwhile
	}
	if file == nil && err == nil {
		err = openErr
	}
	return file, err
}

// use counts a user of the open file. If there is none, opened becomes that file.
func (f *segmentFile) use(opened *os.File) (*os.File, error) {
	c := f.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	if f.removed || c.open == nil {
		return nil, os.ErrClosed
	}
	if f.file == nil && opened != nil {
		f.file, c.open[f] = opened, true
	}
	if f.file != nil {
		c.clock++
		f.users, f.usedAt = f.users+1, c.clock
	}
	return f.file, nil
}

func (f *segmentFile) release() {
	c := f.cache
	c.mu.Lock()
	f.users--
	var oldest *segmentFile
	if len(c.open) > c.limit {
		for o := range c.open {
			if o.users == 0 && (oldest == nil || o.usedAt < oldest.usedAt) {
				oldest = o
			}
		}
	}
	if oldest != nil {
		defer oldest.detachLocked().Close() // its records are synced
	}
	c.mu.Unlock()
}

// detachLocked hands the open file, if any, to the caller.
func (f *segmentFile) detachLocked() *os.File {
	file := f.file
	f.file = nil
	delete(f.cache.open, f)
	return file
}

// remove deletes the file, and closes it whoever uses it.
func (f *segmentFile) remove() error {
	f.cache.mu.Lock()
	f.removed = true
	file := f.detachLocked()
	f.cache.mu.Unlock()
	if file != nil {
		defer file.Close()
	}
	return f.cache.dir.Remove(f.name)
}

// Name returns the path, for messages.
func (f *segmentFile) Name() string { return filepath.Join(f.cache.dir.Name(), f.name) }

func (f *segmentFile) ReadAt(b []byte, offset int64) (int, error) {
	file, err := f.acquire(0)
	if err != nil {
		return 0, err
	}
	defer f.release()
	return file.ReadAt(b, offset)
}

func (f *segmentFile) WriteAt(b []byte, offset int64) (int, error) {
	file, err := f.acquire(0)
	if err != nil {
		return 0, err
	}
	defer f.release()
	return file.WriteAt(b, offset)
}

// control runs do on the descriptor.
func (f *segmentFile) control(do func(fd int) error) error {
	file, err := f.acquire(0)
	if err != nil {
		return err
	}
	defer f.release()
	return onFile(file, do)
}

// availableBytes returns how much this process can still write to the filesystem of f, or the maximum if unknown.
func availableBytes(f *os.File) int64 {
	var st unix.Statfs_t
	if onFile(f, func(fd int) error { return unix.Fstatfs(fd, &st) }) != nil || st.Blocks == 0 {
		return math.MaxInt64
	}
	if os.Geteuid() == 0 {
		return int64(st.Bfree) * st.Bsize
	}
	return int64(st.Bavail) * st.Bsize
}

// outOfDescriptors tells an error that says nothing about the file.
func outOfDescriptors(err error) bool {
	return errors.Is(err, unix.EMFILE) || errors.Is(err, unix.ENFILE)
}

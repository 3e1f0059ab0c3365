package blockcache

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

const (
	bucketCount    = 256
	listPage       = 256
	statBlockBytes = 512
)

// A bucket is one directory of the cache.
type bucket struct {
	cache *Cache
	dir   string

	mu           sync.Mutex // held while one file is written or deleted
	bytes, files int64
	deletions    uint64
}

// An entry is a file as it was listed.
type entry struct {
	bucket *bucket
	name   string
	bytes  int64
	used   time.Time
}

func (c *Cache) bucketOf(name string) *bucket {
	return &c.buckets[xxhash.Sum64String(name)%bucketCount]
}

// open avoids os.OpenFile, which tries to add each file to the poller.
func (b *bucket) open(name string, flags int) (*os.File, error) {
	path := filepath.Join(b.dir, name)
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

func (b *bucket) stat(name string) (e entry, found bool) {
	var st unix.Stat_t
	if unix.Lstat(filepath.Join(b.dir, name), &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return entry{}, false
	}
	return entry{b, name, st.Blocks * statBlockBytes, time.Unix(st.Mtim.Unix())}, true
}

// list visits the files until visit returns false. It leaves out those that are not named like blocks, which are thus
// never deleted.
func (b *bucket) list(visit func(entry) bool) error {
	dir, err := os.Open(b.dir)
	if err == nil {
		defer dir.Close()
	}
	for err == nil {
		var names []string
		names, err = dir.Readdirnames(listPage)
		for _, name := range names {
			if e, ok := b.stat(name); ok && len(name) == 2*file.BlockIDBytes && !visit(e) {
				return nil
			}
		}
	}
	if errors.Is(err, io.EOF) || errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// recount lists the files, and corrects the counts. Only the writer calls it, so no file grows meanwhile. It takes no
// lock for the listing, since a release must not wait for that.
func (b *bucket) recount() []entry {
	b.mu.Lock()
	defer b.mu.Unlock()
	for {
		before := b.deletions
		b.mu.Unlock()
		var all []entry
		err := b.list(func(e entry) bool {
			all = append(all, e)
			return true
		})
		b.mu.Lock()
		if err != nil { // a lack of descriptors must not make the cache look empty
			b.cache.failures.Add(1)
			return all
		}
		if b.deletions != before {
			continue
		}
		var bytes int64
		for _, e := range all {
			bytes += e.bytes
		}
		b.addLocked(bytes-b.bytes, int64(len(all))-b.files)
		return all
	}
}

func (b *bucket) addLocked(bytes, files int64) {
	bytes, files = max(bytes, -b.bytes), max(files, -b.files) // it may not have been counted yet
	b.bytes, b.files = b.bytes+bytes, b.files+files
	b.cache.bytes.Add(bytes)
	b.cache.files.Add(files)
}

func (b *bucket) write(name string, p put) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	before, existed := b.stat(name)
	f, err := b.open(name, unix.O_RDWR|unix.O_CREAT)
	if errors.Is(err, os.ErrNotExist) && os.Mkdir(b.dir, 0o700) == nil {
		f, err = b.open(name, unix.O_RDWR|unix.O_CREAT)
	}
	if err != nil {
		return err
	}
	if !existed {
		b.addLocked(0, 1)
	}
	err = blockFile{f, f, seedOf(b.cache.cfg.Cluster, p.id)}.write(p.off, p.data, p.last)
	err = errors.Join(err, f.Close())
	after, _ := b.stat(name)
	grown := after.bytes - before.bytes
	if err == nil && after.bytes < int64(len(p.data)) { // some filesystems count blocks only when they write them
		grown = int64(len(p.data))
	}
	b.addLocked(grown, 0)
	return err
}

// remove deletes the file, unless it has been used since it was listed.
func (e entry) remove() error {
	b := e.bucket
	b.mu.Lock()
	defer b.mu.Unlock()
	now, ok := b.stat(e.name)
	if !ok || !now.used.Equal(e.used) {
		return nil
	}
	if err := os.Remove(filepath.Join(b.dir, e.name)); err != nil {
		b.cache.reclaimable.Store(false)
		return err
	}
	b.deletions++
	b.addLocked(-now.bytes, -1)
	if b.files == 0 {
		_ = unix.Rmdir(b.dir) // it fails if files are left
	}
	return nil
}

// deleteUntil is for when there is no time to choose. It gives up when a deletion fails.
func (c *Cache) deleteUntil(enough func() bool) {
	if present, _ := os.ReadDir(c.dir); len(present) == 0 { // a full node asks before each write
		return
	}
	for i, more := 0, true; more && i < bucketCount; i++ {
		_ = c.buckets[i].list(func(e entry) bool { // the next bucket may be readable
			more = !enough() && e.remove() == nil
			return more
		})
	}
}

package blockcache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	maxFiles        = 1 << 22
	maxPendingBytes = 64 * dc.MiB // that wait to be written; more are dropped
	maxPendingPuts  = 4096
	maxReads        = 256              // under way; more are misses
	diskTimeout     = time.Second      // for a read, and for the last writes at Close
	slowPause       = 10 * time.Second // without reads, after one has timed out
	touchAfter      = 10 * time.Second // a hit renews a file's time if that is older
	pooledBytes     = dc.MiB
)

var errSlow = errors.New("the cache's disk does not answer")

// Config says what a cache may take.
type Config struct {
	Cluster      string
	MaxBytes     int64 // 0 is a tenth of the filesystem. Below 0 the cache is off, and deletes its files.
	ReserveBytes int64 // the node's; the cache leaves more than that free
	Log          *slog.Logger
}

// A Cache is safe for concurrent use.
type Cache struct {
	dir     string
	cfg     Config
	buckets [bucketCount]bucket
	// foundHere is false if dir was at first a link to another filesystem than the node's, or a mount point.
	foundHere func() bool
	madeHere  atomic.Bool // dir was missing, and has been made on the node's disk

	puts    chan put
	wake    chan struct{}
	reads   chan struct{} // a token for each read under way
	stop    context.CancelFunc
	stopped chan struct{}

	limit, bytes, files, pending atomic.Int64
	hits, misses, dropped        atomic.Int64 // bytes
	failures                     atomic.Int64
	overdue                      atomic.Int64              // reads that have timed out and not returned
	timedOut                     atomic.Pointer[time.Time] // the last one
	reclaimable                  atomic.Bool               // deleting files frees the node's disk
}

// A put is data that waits to be written. One without data ends the writer.
type put struct {
	id   file.BlockID
	off  int64
	data []byte
	last bool
}

var buffers = sync.Pool{New: func() any { return new([pooledBytes]byte) }}

// New makes the cache of a node's directory, without using the disk. Only Release, Reclaimable and CheckSpace may be
// called before Start.
func New(nodeDir string) *Cache {
	c := &Cache{dir: filepath.Join(nodeDir, "cache"), wake: make(chan struct{}, 1)}
	for i := range c.buckets {
		c.buckets[i] = bucket{cache: c, dir: filepath.Join(c.dir, fmt.Sprintf("%02x", i))}
	}
	c.foundHere = sync.OnceValue(func() bool {
		var node, own unix.Stat_t
		return unix.Stat(nodeDir, &node) != nil || unix.Stat(c.dir, &own) != nil || node.Dev == own.Dev
	})
	return c
}

func (c *Cache) sharesDisk() bool { return c.madeHere.Load() || c.foundHere() }

// Start returns at once. Files of earlier runs can be read from now on, and new ones are written once those are
// counted.
func (c *Cache) Start(cfg Config) {
	ctx, stop := context.WithCancel(context.Background())
	c.cfg, c.stop, c.stopped = cfg, stop, make(chan struct{})
	c.puts, c.reads = make(chan put, maxPendingPuts), make(chan struct{}, maxReads)
	go func() {
		defer close(c.stopped)
		(&writer{Cache: c}).run(ctx)
	}()
}

// Close gives the disk a second for what is pending. A system call that hangs is left behind.
func (c *Cache) Close() {
	select {
	case c.puts <- put{}:
	default:
	}
	for range 2 { // the second wait is for the call under way
		select {
		case <-c.stopped:
		case <-time.After(diskTimeout):
		}
		c.stop()
	}
}

// Read fills dst with a block's bytes from off on, or with fewer if the block ends. It returns 0 unless it has them
// all. An error means that the disk is too slow and may still write to dst, which must then not be used again.
func (c *Cache) Read(id file.BlockID, off int64, dst []byte) (int, error) {
	last := c.timedOut.Load()
	if c.cfg.MaxBytes < 0 || c.overdue.Load() > 0 || last != nil && time.Since(*last) < slowPause {
		return 0, nil
	}
	select {
	case c.reads <- struct{}{}:
	default:
		return 0, nil
	}
	done, abandoned := make(chan int), make(chan struct{})
	go func() {
		n := c.readFile(id, off, dst)
		<-c.reads
		select {
		case done <- n:
		case <-abandoned:
			c.overdue.Add(-1)
		}
	}()
	select {
	case n := <-done:
		c.hits.Add(int64(n))
		return n, nil
	case <-time.After(diskTimeout):
		c.failures.Add(1)
		c.overdue.Add(1)
		c.timedOut.Store(new(time.Now()))
		close(abandoned)
		return 0, errSlow
	}
}

func (c *Cache) readFile(id file.BlockID, off int64, dst []byte) int {
	name := id.String()
	f, err := c.bucketOf(name).open(name, unix.O_RDONLY|unix.O_NOATIME)
	if err != nil {
		return 0
	}
	defer f.Close()
	n, err := blockFile{f, f, seedOf(c.cfg.Cluster, id)}.read(off, dst)
	if err != nil {
		c.failures.Add(1)
	}
	if info, err := f.Stat(); n > 0 && err == nil && time.Since(info.ModTime()).Abs() > touchAfter {
		_ = os.Chtimes(f.Name(), time.Time{}, time.Now()) // without this it is only evicted sooner
	}
	return n
}

// Put offers bytes that had to be fetched; last says that the block ends with them. It copies them, and never waits.
func (c *Cache) Put(id file.BlockID, off int64, data []byte, last bool) {
	size := int64(len(data))
	c.misses.Add(size)
	if c.cfg.MaxBytes < 0 || size == 0 {
		return
	}
	if c.pending.Add(size) <= maxPendingBytes {
		var buf []byte
		if size == pooledBytes {
			buf = buffers.Get().(*[pooledBytes]byte)[:0]
		}
		select {
		case c.puts <- put{id, off, append(buf, data...), last}:
			return
		default:
		}
	}
	c.dropped.Add(size)
	c.pending.Add(-size)
}

// Status does not use the disk.
func (c *Cache) Status() file.CacheStatus {
	pending := c.pending.Load() // first, so that what is no longer pending is counted as kept or as dropped
	return file.CacheStatus{
		LimitBytes: c.limit.Load(), Bytes: c.bytes.Load(), Blocks: c.files.Load(), PendingBytes: pending,
		HitBytes: c.hits.Load(), MissBytes: c.misses.Load(), DroppedBytes: c.dropped.Load(), Errors: c.failures.Load(),
	}
}

// Reclaimable is how much of the node's disk the cache holds, and would give up. It does not use the disk.
func (c *Cache) Reclaimable() (bytes, files int64) {
	if !c.reclaimable.Load() {
		return 0, 0
	}
	return c.bytes.Load(), c.files.Load()
}

// CheckSpace has the cache shrink soon if others have filled its disk. It does not block.
func (c *Cache) CheckSpace() {
	if c.files.Load() > 0 {
		select {
		case c.wake <- struct{}{}:
		default:
		}
	}
}

// Release deletes files from the node's disk, in any order, until enough returns true or none is left.
func (c *Cache) Release(enough func() bool) {
	if !enough() && c.sharesDisk() {
		c.deleteUntil(enough)
	}
}

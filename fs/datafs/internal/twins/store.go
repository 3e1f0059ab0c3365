package twins

import (
	"cmp"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// Limits of the twins of all files of a node.
const (
	MaxHeapBytes      = 64 * dc.MiB // in the heap
	maxSpillBytes     = 1 * dc.GiB  // further ones, in files on the node's disk
	spillSegmentBytes = 16 * dc.MiB
	spillLeavesBytes  = 4 * dc.GiB // no segment is made on a disk with less free space
	spillRetry        = time.Second
)

// A Store has the memory of twins. Its lock is taken last.
type Store struct {
	Dir string // on a local disk, for the twins beyond MaxHeapBytes; default: os.TempDir

	mu       sync.Mutex
	heap     int64 // bytes
	segments []*spillSegment
	failed   time.Time // when a segment last could not be made
}

// A spillSegment is a mapping of a file without a name, so the kernel can page it out.
type spillSegment struct {
	mapping []byte
	free    [][]byte // pages
}

// take returns a twin of zeros, or nil if there is no room.
func (s *Store) take() *twin {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.heap < MaxHeapBytes {
		s.heap += pageBytes
		return &twin{data: make([]byte, pageBytes)}
	}
	i := slices.IndexFunc(s.segments, func(seg *spillSegment) bool { return len(seg.free) > 0 })
	if i < 0 {
		if i = len(s.segments); i == maxSpillBytes/spillSegmentBytes || time.Since(s.failed) < spillRetry {
			return nil
		}
		seg, err := newSpillSegment(cmp.Or(s.Dir, os.TempDir()))
		if err != nil { // checksums have to do
			s.failed = time.Now()
			return nil
		}
		s.segments = append(s.segments, seg)
	}
	seg := s.segments[i]
	tw := &twin{data: seg.free[len(seg.free)-1], spill: seg}
	seg.free = seg.free[:len(seg.free)-1]
	clear(tw.data)
	return tw
}

// give takes a twin back, which must not be used any more.
func (s *Store) give(tw *twin) {
	s.mu.Lock()
	defer s.mu.Unlock()
	seg := tw.spill
	if seg == nil {
		s.heap -= pageBytes
		return
	}
	if seg.free = append(seg.free, tw.data); int64(len(seg.free))*pageBytes == spillSegmentBytes {
		s.segments = slices.DeleteFunc(s.segments, func(o *spillSegment) bool { return o == seg })
		_ = unix.Munmap(seg.mapping) // it fails only for what is not mapped
	}
}

func newSpillSegment(dir string) (*spillSegment, error) {
	fd, err := unix.Open(dir, unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	var disk unix.Statfs_t
	if err := unix.Fstatfs(fd, &disk); err != nil || disk.Bavail*uint64(disk.Bsize) < spillLeavesBytes {
		return nil, cmp.Or[error](err, unix.ENOSPC)
	}
	if err := unix.Fallocate(fd, 0, 0, spillSegmentBytes); err != nil { // or a store could end the daemon with SIGBUS
		return nil, err
	}
	mapping, err := unix.Mmap(fd, 0, spillSegmentBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	return &spillSegment{mapping, slices.Collect(slices.Chunk(mapping, int(pageBytes)))}, nil
}

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/reserve"
	"missingos/srv/dc/unattended"
	"missingos/srv/internal/blockcache"
	"missingos/srv/internal/nodespace"
)

const (
	// The reserve of inodes is reservePercent of them, within these bounds, and of very few a quarter.
	reservePercent    = 5
	reserveShare      = 4
	leastInodeReserve = 128
	mostInodeReserve  = 1024
	// descriptorReserve is how many more files the daemon must be able to open.
	descriptorReserve = 16

	// A full node has space again when this share of the reserve, at most maxMarginBytes, is free above it. Otherwise
	// it would gain and lose leaderships with every file.
	marginShare    = 16
	maxMarginBytes = 64 * dc.MiB

	// A node is nearly full with less than another reserve, or this much, free above its reserve.
	maxNearlyFullBytes = 2 * dc.GiB
)

var (
	// uncached is what a write deletes cached files to have free, at most a little more than the reserve.
	uncached = amount{bytes: 256 * dc.MiB, inodes: mostInodeReserve}
	// working is what the ballast is released to keep free, at most half of the reserve.
	working = amount{bytes: reserve.WorkingBytes, inodes: 48}
	// floor is where no entry is accepted any more, at most a quarter of the reserve.
	floor = amount{bytes: reserve.FloorBytes, inodes: 8}
	// least is where even accepted entries are not applied, at most an eighth of the reserve.
	least = amount{bytes: reserve.LeastBytes}
)

const (
	spaceEvery = time.Second
	// spaceStale is how old a measurement may be that a write is admitted by: a disk takes a GiB in a second.
	spaceStale = 10 * time.Millisecond
	// A write waits so long for a filling disk to stop changing, which is less than a write may hang.
	steadyEvery = 100 * time.Millisecond
	steadyLooks = 8
)

// An amount is space and inodes of a file system.
type amount struct{ bytes, inodes uint64 }

func (a amount) plus(b amount) amount { return amount{a.bytes + b.bytes, a.inodes + b.inodes} }

// lacks tells whether a has less than b of either.
func (a amount) lacks(b amount) bool { return a.bytes < b.bytes || a.inodes < b.inodes }

// atMost limits a to a share of b.
func (a amount) atMost(b amount, share uint64) amount {
	return amount{min(a.bytes, b.bytes/share), min(a.inodes, b.inodes/share)}
}

// A disk is one measurement of the file system.
type disk struct {
	free, reserve amount
	ballast       amount // that can be released
	totalBytes    uint64
	readOnly      bool
}

// measureDisk looks at the file system of dir. reserveBytes is zero for the default.
func measureDisk(dir string, reserveBytes uint64) (disk, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return disk{}, dc.Wrap(err, "measure free space", dir)
	}
	d := disk{totalBytes: st.Blocks * uint64(st.Bsize), readOnly: st.Flags&unix.ST_RDONLY != 0}
	d.free = amount{st.Bavail * uint64(st.Bsize), st.Ffree}
	d.reserve.bytes = cmp.Or(reserveBytes, uint64(reserve.OfNode(int64(d.totalBytes))))
	// It is zero on file systems that have no fixed number of inodes, and report none.
	d.reserve.inodes = max(min(st.Files/100*reservePercent, mostInodeReserve),
		min(leastInodeReserve, st.Files/reserveShare))
	return d, nil
}

func (d disk) needsBallast() bool { return d.free.lacks(working.atMost(d.reserve, 2)) }

func (d disk) exhausted() bool {
	return d.readOnly || d.free.plus(d.ballast).lacks(floor.atMost(d.reserve, 4))
}

// margin is what must be free for a full node to have space again.
func (d disk) margin() amount {
	return d.reserve.plus(amount{min(d.reserve.bytes/marginShare, maxMarginBytes), d.reserve.inodes / marginShare})
}

// shortage says what the disk lacks of an amount; empty if nothing.
func (d disk) shortage(wanted amount) string {
	switch {
	case d.readOnly:
		return "its disk is read-only"
	case d.free.bytes < wanted.bytes:
		return fmt.Sprintf("its disk is full: %d MiB are free, and the reserve is %d MiB",
			d.free.bytes/dc.MiB, d.reserve.bytes/dc.MiB)
	case d.free.inodes < wanted.inodes:
		return fmt.Sprintf("its disk is out of inodes: %d are free, and the reserve is %d",
			d.free.inodes, d.reserve.inodes)
	}
	return ""
}

// descriptorShortage says why the process cannot open count more files; empty if it can.
func descriptorShortage(count int) string {
	for range count {
		fd, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
		switch {
		case errors.Is(err, unix.ENFILE):
			return "its machine is out of file descriptors (fs.file-max)"
		case errors.Is(err, unix.EMFILE):
			var limit unix.Rlimit
			_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) // it fails only for an unknown resource
			return fmt.Sprintf("its daemon is out of file descriptors: the limit is %d", limit.Cur)
		case err == nil:
			defer unix.Close(fd)
		}
	}
	return ""
}

// A spaceState is what follows from a measurement.
type spaceState struct {
	disk
	shortage    string // why the node is full; empty if it is not
	full        error  // the same, as dc.NoSpace
	usableBytes uint64 // above the floor, with the ballast
}

// space watches what the node needs in order to write: space and inodes where it keeps its data, and descriptors. A
// node that lacks any of them is full. It then uses its reserve only to delete and to keep order, in groups where too
// few others have space. See docs/design/cluster.md#full-nodes.
type space struct {
	dir     string
	name    string // of the node
	reserve uint64 // bytes; 0: the default
	log     *slog.Logger
	cache   *blockcache.Cache
	caches  nodespace.Caches // with that one
	usage   *nodespace.Usage

	state    atomic.Pointer[spaceState]
	measured atomic.Int64             // when, Unix nanoseconds
	others   atomic.Pointer[[]uint64] // nodes that meta's leader says are full

	mu          sync.Mutex // one measurement at a time
	ballast     *ballast
	descriptors string // the last descriptorShortage
}

func newSpace(dir, name string, reserve uint64, log *slog.Logger) (*space, error) {
	s := &space{dir: dir, name: name, reserve: reserve, log: log, ballast: openBallast(dir)}
	s.state.Store(&spaceState{})
	s.cache, s.usage = blockcache.New(dir), nodespace.NewUsage(dir, &s.caches)
	s.caches.Add(s.cache)
	s.releaseCache(disk.margin) // it has not been counted yet
	return s, s.measure(true)
}

// releaseCache deletes cached files until the wanted amount is free, or none is left.
func (s *space) releaseCache(wanted func(disk) amount) {
	s.caches.Release(func() bool {
		d, err := measureDisk(s.dir, s.reserve)
		return err != nil || !d.free.lacks(wanted(d))
	})
}

// look measures the disk, and counts the caches as free. They shrink by themselves before the reserve, but
// another program can fill the disk with one call. What the next writes need is then released at once.
func (s *space) look() (disk, error) {
	urgent := func(d disk) amount { return d.margin().atMost(uncached, 1) }
	bytes, files := s.caches.Reclaimable() // first, or a file that is deleted in between would be missing from both
	d, err := measureDisk(s.dir, s.reserve)
	if err == nil && d.free.lacks(urgent(d)) {
		s.releaseCache(urgent)
		bytes, files = s.caches.Reclaimable()
		d, err = measureDisk(s.dir, s.reserve)
	}
	if !d.needsBallast() {
		d.free = d.free.plus(amount{uint64(bytes), uint64(files)})
	}
	return d, err
}

// measure looks at the disk. With release, it deletes ballast if hardly anything is free.
func (s *space) measure(release bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.measured.Store(time.Now().UnixNano())
	s.caches.CheckSpace()
	d, err := s.look()
	for release && err == nil && d.needsBallast() && s.ballast.release() {
		d, err = measureDisk(s.dir, s.reserve)
	}
	if err != nil {
		return err
	}
	d.ballast = s.ballast.size()
	before, wanted := s.state.Load(), d.reserve
	if before.full != nil {
		wanted = d.margin()
	}
	now := &spaceState{disk: d, shortage: cmp.Or(d.shortage(wanted), s.descriptors)}
	if now.shortage != "" {
		now.full = dc.Errorf(dc.NoSpace, "write", s.name, "%s", now.shortage)
	}
	if !d.exhausted() {
		now.usableBytes = d.free.bytes + d.ballast.bytes - floor.atMost(d.reserve, 4).bytes
	}
	s.state.Store(now)
	switch {
	case now.full != nil && before.full == nil:
		s.log.Error("this node is full: it gives up its leaderships, and takes no new data or tasks",
			"dir", s.dir, "why", now.shortage)
	case now.full == nil && before.full != nil:
		s.log.Info("this node has space again", "dir", s.dir, "free_bytes", d.free.bytes)
	}
	return nil
}

// current gives a state that is recent enough to admit a write by.
func (s *space) current() *spaceState {
	last := s.measured.Load()
	now := time.Now().UnixNano()
	if (now-last > int64(spaceStale) || now < last) && s.measured.CompareAndSwap(last, now) {
		_ = s.measure(false) // watch reports what fails
	}
	return s.state.Load()
}

// makeRoom releases ballast if the disk needs that at this moment: another program can fill it with one call. It fails
// if a write through a memory map might still find no space, which would kill the process.
func (s *space) makeRoom() error {
	d, err := s.look()
	if err != nil || !d.needsBallast() {
		return nil // watch reports what fails
	}
	if s.state.Load().ballast != (amount{}) {
		s.awaitSteady(d)
	}
	if s.measure(true) != nil {
		return nil
	}
	if d := s.state.Load(); d.free.lacks(least.atMost(d.reserve, 8)) {
		return fmt.Errorf("%s: the reserve and the ballast are used up: %w", s.dir, unix.ENOSPC)
	}
	return nil
}

// release deletes cached files and ballast until so many bytes are free, or none is left.
func (s *space) release(freeBytes int64) {
	s.releaseCache(func(disk) amount { return amount{bytes: uint64(max(freeBytes, 0))} })
	s.mu.Lock()
	for {
		d, err := measureDisk(s.dir, s.reserve)
		if err != nil || int64(d.free.bytes) >= freeBytes || !s.ballast.release() {
			break
		}
	}
	s.mu.Unlock()
	_ = s.measure(false) // watch reports what fails
}

// awaitSteady gives a program that is filling the disk the time to fail. It would otherwise go on with the ballast.
func (s *space) awaitSteady(before disk) {
	for range steadyLooks {
		time.Sleep(steadyEvery)
		now, err := measureDisk(s.dir, s.reserve)
		if err != nil || !now.free.lacks(before.free) {
			return
		}
		before = now
	}
}

// sizes gives the free and total bytes as last measured.
func (s *space) sizes() (free, total uint64) {
	now := s.state.Load()
	return now.free.bytes, now.totalBytes
}

// releasableBytes is what release can free.
func (s *space) releasableBytes() int64 {
	cached, _ := s.caches.Reclaimable()
	return int64(s.state.Load().ballast.bytes) + cached
}

func (s *space) isFull() bool { return s.state.Load().full != nil }

// isNearlyFull tells whether shards should reclaim the space of deleted rows. Blocks are refused before the node is
// full, so that would be too late.
func (s *space) isNearlyFull() bool {
	now := s.state.Load()
	return now.full != nil || now.free.bytes < now.reserve.bytes+min(now.reserve.bytes, maxNearlyFullBytes)
}

// checkReserve implements consensus.HostConfig.Reserve.
func (s *space) checkReserve() (usableBytes uint64, err error) {
	now := s.current()
	return now.usableBytes, now.full
}

// check refuses every write when the reserve and the ballast are used up, or the disk is read-only.
func (s *space) check() error {
	if now := s.current(); now.exhausted() {
		return now.full
	}
	return nil
}

// checkOthers refuses growth if one of the nodes is full.
func (s *space) checkOthers(nodes []uint64) error {
	others := s.others.Load()
	if others == nil {
		return nil
	}
	for _, n := range nodes {
		if _, full := slices.BinarySearch(*others, n); full {
			return dc.Errorf(dc.NoSpace, "write", dc.NodeID(n).String(),
				"the disk of node %s, which holds a replica, has reached its reserve: "+
					"delete something, or finalize the upgrade", dc.NodeID(n))
		}
	}
	return nil
}

// hear notes which nodes are full; the list is sorted.
func (s *space) hear(nodes []uint64) { s.others.Store(&nodes) }

// watch measures, and restores the ballast, until ctx ends. It releases ballast for the small files that are written
// without makeRoom, but only at the second look: a program that is still filling the disk would take it at once.
func (s *space) watch(ctx context.Context) {
	needed := false
	look := func() {
		s.mu.Lock()
		if s.descriptors == "" {
			s.descriptors = descriptorShortage(descriptorReserve)
		} else {
			s.descriptors = descriptorShortage(2 * descriptorReserve)
		}
		s.mu.Unlock()
		err := s.measure(needed)
		unattended.LocalState.Report(ctx, s.log, "measure its free space", err)
		if err != nil {
			s.log.Warn("cannot measure the free space", "err", err)
		}
		needed = s.state.Load().needsBallast()
		for ctx.Err() == nil && s.addBallast() {
		}
	}
	look()
	every(ctx, spaceEvery, look)
}

// addBallast adds one piece, if one is missing and the node can spare it.
func (s *space) addBallast() bool {
	now := s.current()
	piece := amount{bytes: min(now.reserve.bytes/ballastShare, maxBallastBytes) / ballastPieces, inodes: 1}
	if now.full != nil || now.free.lacks(now.margin().plus(piece)) {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	added, err := s.ballast.add(piece.bytes)
	if err != nil {
		s.log.Debug("cannot add to the ballast", "err", err)
	}
	if added {
		s.measured.Store(0)
	}
	return added
}

package storage

import (
	"bytes"
	"math"
	"os"
	"runtime/debug"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// On a disk that is short of space, a compaction is decided by measuring the tables: what it would write must fit, and
// what it would drop must be worth it. See docs/design/storage.md#garbage.
const (
	reclaimBytes    = tableBytesMax // of garbage make a full node compact a shard
	reclaimFiles    = 16            // inodes and descriptors that must be free for that
	reopenBytes     = 16 * dc.MiB   // must be at hand before a paused merge gives its space back
	versionOverhead = 20            // bytes that a version takes in a table beside its key and value, at most
)

// A survey says what a compaction that drops the garbage up to a version would do.
type survey struct {
	upTo         uint64
	neededBytes  int64 // of free space; a lower bound if that exceeded the limit of the survey
	garbageBytes int64
}

// freeBytes is the free space of the shard's disk, or zero if that is unknown.
func (s *Shard) freeBytes() int64 { return s.cfg.freeBytes(s.dir) }

func (c *Config) freeBytes(path string) int64 {
	freeBytes, _ := c.measureFree(path)
	return freeBytes
}

func (c *Config) measureFree(path string) (freeBytes int64, known bool) {
	if c.hooks.freeBytes != nil {
		return c.hooks.freeBytes(), true
	}
	var disk unix.Statfs_t
	if unix.Statfs(path, &disk) != nil {
		return 0, false
	}
	return int64(disk.Bavail) * int64(disk.Bsize), true
}

// usableBytesLocked is the space that a compaction of garbage can have: what is free, what the node can release, and
// the new tables of a merge that waits for space.
func (s *Shard) usableBytesLocked() int64 {
	usable := s.freeBytes() + s.cfg.ReleasableBytes()
	if g := s.gen; g != nil && !s.paused && g.db != nil && hasPausedMerge(g.db) {
		all, _ := g.levelBytes()
		usable += max(tableBytes(g.path)-all, 0)
	}
	return usable
}

// canReclaim tells whether a full node has what it takes to checkpoint the shard and to reopen its files.
func (s *Shard) canReclaim() bool {
	s.mu.Lock()
	usableBytes := s.usableBytesLocked()
	s.mu.Unlock()
	var disk unix.Statfs_t
	if unix.Statfs(s.dir, &disk) != nil || unix.Access(s.dir, unix.W_OK) != nil ||
		disk.Files > 0 && disk.Ffree < reclaimFiles || usableBytes < mergeSpaceBytes {
		return false
	}
	if s.freeBytes()+s.cfg.ReleasableBytes() < reopenBytes {
		return false
	}
	for range reclaimFiles {
		f, err := os.Open(s.dir)
		if err != nil {
			return false
		}
		defer f.Close()
	}
	return true
}

// mayReclaimLocked tells whether the node is nearly full and the shard may have garbage that no survey has seen.
func (s *Shard) mayReclaimLocked() bool {
	return uint64(s.applied.Index) > s.gen.garbage.surveyed && s.cfg.NearlyFull()
}

// worthSurveying is mayReclaimLocked for an open shard whose tables are large enough to matter.
func (s *Shard) worthSurveying() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.paused {
		s.free.Wait()
	}
	if s.failed != nil || s.gen.db == nil || s.gen.damaged() != nil || !s.mayReclaimLocked() {
		return false
	}
	if all, _ := s.gen.levelBytes(); all < reclaimBytes {
		s.gen.garbage.surveyed = uint64(s.applied.Index)
		return false
	}
	return true
}

// levelBytes returns the size of all tables, and of those above the last level.
func (g *generation) levelBytes() (all, upper int64) {
	for _, l := range g.db.Levels() {
		all, upper = all+l.Size, all
	}
	return all, upper
}

// approveCompaction returns the generation if its compaction fits on the disk and, unless it is known to be worth its
// cost, frees enough. Otherwise again says whether to try later. Reads and applies go on meanwhile.
func (s *Shard) approveCompaction(seen dc.Index, worth bool) (approved *generation, again bool) {
	s.apply.Lock()
	g, upTo, again := s.discardGarbage(seen)
	s.apply.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if g == nil {
		return nil, again
	}
	if g != s.gen || s.paused || g.db == nil {
		return nil, true
	}
	b, freeBytes := &g.garbage, s.usableBytesLocked()
	// Badger removes the tables that it merges only when it has written the new ones, and one merge can span them all.
	if all, _ := g.levelBytes(); worth && s.freeBytes() >= compactionSlots*all {
		return g, false
	}
	if b.survey.upTo != upTo || b.survey.neededBytes <= freeBytes && b.surveyed != upTo {
		g.refs++
		s.mu.Unlock()
		found, err := g.survey(upTo, freeBytes, s.collector.closing.Load)
		if err = s.noticed(g, err); err != nil {
			s.reportCompaction(err)
		}
		s.mu.Lock()
		g.unrefLocked()
		s.free.Broadcast()
		if err != nil || s.collector.closing.Load() {
			return nil, true
		}
		b.survey = found
	}
	switch {
	case b.survey.neededBytes > freeBytes:
		return nil, true
	case !worth && b.survey.garbageBytes < reclaimBytes:
		b.surveyed = upTo
		return nil, upTo < uint64(s.applied.Index)
	}
	return g, false
}

// survey reads all versions. It ends early when more than limitBytes are needed, or when stop says so.
func (g *generation) survey(upTo uint64, limitBytes int64, stop func() bool) (found survey, err error) {
	defer catchFault(&err)
	r := g.reader(dc.Index(math.MaxInt64))
	defer r.close()
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() { r.panicked(recover()) }()
	it := newIterator(r.txn, nil, false)
	defer it.Close()

	found = survey{upTo: upTo, neededBytes: mergeSpaceBytes}
	_, upperBytes := g.levelBytes()
	var settled []byte // the key whose remaining versions are garbage
	for it.Rewind(); it.Valid() && found.neededBytes <= limitBytes && !stop(); it.Next() {
		item := it.Item()
		size := item.KeySize() + item.ValueSize() + versionOverhead
		switch {
		case bytes.Equal(item.Key(), settled):
			found.garbageBytes += size
			continue
		case item.Version() <= upTo && item.IsDeletedOrExpired():
			// A tombstone is copied from level to level, and dropped by the merge into the last.
			copied := min(size, upperBytes)
			upperBytes -= copied
			found.neededBytes += copied
			found.garbageBytes += size
		default:
			found.neededBytes += compactionSlots * size // another shard may be compacting too
		}
		if item.Version() <= upTo {
			settled = item.KeyCopy(settled)
		}
	}
	return found, nil
}

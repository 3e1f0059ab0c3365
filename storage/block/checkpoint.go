package block

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
)

const (
	// A checkpoint is due after so many bytes, which bounds the scan after a crash, and so long after a deletion.
	checkpointEvery = 256 * dc.MiB
	deletionsWait   = 10 * time.Second
	checkpointRetry = time.Minute

	// INDEX is rewritten when there has been one change for so many blocks, which bounds the journal.
	blocksPerChange = 16
	leastChanges    = 4096
	// It is also rewritten after so many times its size in new blocks, which bounds a scan without the journal.
	dataPerIndex = 400
)

// A backlog measures the changes that a file lacks.
type backlog struct {
	changes int
	bytes   int64 // that a scan reads or decodes
}

func (b *backlog) add(e entry) {
	b.changes++
	if e.place != (place{}) {
		b.bytes += max(e.room(), int64(e.bytes))
	}
}

func (b *backlog) subtract(c backlog) {
	b.changes -= c.changes
	b.bytes -= c.bytes
}

// changeLocked changes the index, and remembers that for the next checkpoint.
func (s *Store) changeLocked(e entry) {
	s.index.apply(e)
	s.changes = append(s.changes, e)
	s.sinceJournal.add(e)
	s.sinceIndex.add(e)
}

// checkpointDue also tells whether the checkpoint should rewrite INDEX.
func (s *Store) checkpointDue() (due, rewrite bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rewrite = s.badIndex || s.sinceIndex.changes >= max(leastChanges, s.index.count/blocksPerChange) ||
		s.sinceIndex.bytes >= max(checkpointEvery, dataPerIndex*entryBytes*int64(s.index.count))
	deletions := !s.deletedAt.IsZero() && time.Since(s.deletedAt) >= deletionsWait
	return rewrite || deletions || s.sinceJournal.bytes >= checkpointEvery, rewrite
}

// keepIndex writes the checkpoints that are due, and frees space between them.
func (s *Store) keepIndex(ctx context.Context, wake <-chan struct{}) {
	for ctx.Err() == nil {
		if due, rewrite := s.checkpointDue(); due {
			err := s.checkpoint(rewrite)
			unattended.Blocks.Report(ctx, s.cfg.Log, "write the index of the blocks in "+s.cfg.Dir, err)
			if err != nil {
				s.cfg.Log.Warn("cannot write the block checkpoint", "dir", s.cfg.Dir, "err", err)
				s.backOff(ctx)
			}
		}
		if s.freeGaps() {
			continue
		}
		select {
		case <-ctx.Done():
		case <-wake:
		}
	}
}

// backOff waits after a failed checkpoint. It frees gaps meanwhile, since the next one may need their space.
func (s *Store) backOff(ctx context.Context) {
	until := time.Now().Add(checkpointRetry)
	for ctx.Err() == nil && time.Now().Before(until) {
		if !s.freeGaps() {
			retry.Sleep(ctx, time.Until(until))
		}
	}
}

// A cut is the state of a store at one moment, as far as a checkpoint needs it.
type cut struct {
	ends                     segmentEnds
	changes                  []entry
	sinceJournal, sinceIndex backlog
	index                    *index     // only to rewrite INDEX
	emptied                  []*segment // whose last block went before they were sealed
}

func (s *Store) takeCut(rewrite bool) cut {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := cut{
		ends: make(segmentEnds, len(s.segments)), changes: s.changes,
		sinceJournal: s.sinceJournal, sinceIndex: s.sinceIndex,
	}
	for n, seg := range s.segments {
		if s.retireLocked(seg) {
			c.emptied = append(c.emptied, seg)
			continue
		}
		end := seg.end
		for at := range seg.writing {
			end = min(end, at)
		}
		c.ends[n] = end
	}
	if rewrite {
		c.index = s.index.snapshot()
	}
	return c
}

// checkpoint stores the index as of now, so that the next Open scans only what comes after. It syncs the records first.
// It adds to the journal even before a rewrite, which may take long or find no space.
func (s *Store) checkpoint(rewrite bool) error {
	s.checkpointMu.Lock()
	defer s.checkpointMu.Unlock()
	c := s.takeCut(rewrite)
	err := s.Sync()
	if err != nil {
		return err
	}
	for _, seg := range c.emptied {
		err = errors.Join(err, seg.f.remove())
	}
	journalErr := s.journalCut(c)
	if err != nil || !rewrite {
		return errors.Join(err, journalErr)
	}
	if err := s.writeIndex(c); err != nil {
		return errors.Join(err, journalErr)
	}
	if journalErr != nil {
		s.cfg.Log.Warn("cannot write the block journal", "dir", s.cfg.Dir, "err", journalErr)
		s.dropChanges(c)
	}
	s.unfreed = unfreed{index: c.index, ends: c.ends}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sinceIndex.subtract(c.sinceIndex)
	s.badIndex = false
	return nil
}

func (s *Store) journalCut(c cut) error {
	if len(c.changes) == 0 {
		return nil
	}
	moved := segmentEnds{}
	for n, end := range c.ends {
		if end != s.storedEnds[n] {
			moved[n] = end
		}
	}
	if err := s.appendJournal(moved, c.changes); err != nil {
		return err
	}
	s.storedEnds = c.ends
	s.dropChanges(c)
	return nil
}

// dropChanges forgets the changes of a cut that has been stored.
func (s *Store) dropChanges(c cut) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changes = append([]entry(nil), s.changes[len(c.changes):]...)
	s.sinceJournal.subtract(c.sinceJournal)
	s.deletedAt = time.Time{}
	if slices.ContainsFunc(s.changes, func(e entry) bool { return e.place == place{} }) {
		s.deletedAt = time.Now()
	}
}

// writeIndex durably replaces INDEX, and empties the journal.
func (s *Store) writeIndex(c cut) error {
	dir := s.files.dir
	f, err := dir.OpenFile(checkpointTemp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if need := entryBytes*int64(c.index.count) + segmentEndBytes*int64(len(c.ends)); need > s.cfg.available(f) {
		err := fmt.Errorf("%s needs %d bytes: %w", checkpointName, need, unix.ENOSPC)
		return errors.Join(err, f.Close(), dir.Remove(checkpointTemp))
	}
	// Each piece is synced, so that the disk never has much of it queued ahead of a read.
	sum, err := encodeIndex(s.salt, c.index, c.ends, func(b []byte) error {
		_, err := f.Write(b)
		return errors.Join(err, s.cfg.fsync(f))
	})
	if err = errors.Join(err, f.Close()); err == nil {
		err = dir.Rename(checkpointTemp, checkpointName)
	}
	if err != nil {
		return errors.Join(err, dir.Remove(checkpointTemp))
	}
	s.journal, s.storedEnds = emptyJournal(s.salt, sum), c.ends
	if err := s.syncDir(); err != nil {
		return err
	}
	_ = dir.Remove(journalName) // one that stays does not fit the new INDEX
	return nil
}

func (s *Store) syncDir() error {
	f, err := s.files.dir.Open(".")
	if err != nil {
		return err
	}
	return errors.Join(s.cfg.fsync(f), f.Close())
}

// loadCheckpoint fills the index from INDEX and the journal, and notes how far they have taken each segment in.
func (s *Store) loadCheckpoint() error {
	_ = s.files.dir.Remove(checkpointTemp) // one that a crash left may have filled the disk
	var found indexFile
	f, err := s.files.dir.Open(checkpointName)
	if err == nil {
		defer f.Close()
		found, err = decodeIndex(s.salt, f)
	}
	damaged := err != nil && !errors.Is(err, os.ErrNotExist)
	if damaged {
		s.cfg.Log.Warn("block checkpoint is unusable: scanning everything", "dir", s.cfg.Dir, "err", err)
		// The scan can shorten segments, so the file would be wrong if it became readable again.
		if err := errors.Join(s.files.dir.Remove(checkpointName), s.syncDir()); err != nil {
			return err
		}
	}
	if err != nil {
		found = indexFile{index: &index{}, ends: segmentEnds{}}
	}
	s.index, s.storedEnds, s.badIndex = found.index, found.ends, damaged || found.unsorted
	s.journal = emptyJournal(s.salt, found.sum)
	s.replayJournal(s.storedEnds)
	// Close leaves the gaps of its INDEX to the next opening. The sync is for a daemon that died after the rename.
	if s.journal.offset == 0 && !s.badIndex && len(found.ends) > 0 && s.syncDir() == nil {
		s.unfreed = unfreed{index: s.index.snapshot(), ends: found.ends}
	}
	return nil
}

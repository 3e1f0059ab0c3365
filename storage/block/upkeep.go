package block

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/file"
)

// Delete removes blocks; ids that are not here are ignored.
func (s *Store) Delete(ids []file.BlockID) error {
	for _, id := range ids {
		s.mu.Lock()
		p, ok := s.index.get(id)
		var seg *segment
		if ok {
			seg = s.dropLocked(id, p)
		}
		empty := ok && s.retireLocked(seg)
		s.mu.Unlock()
		if !ok {
			continue
		}
		if err := s.erase(seg, p, empty); err != nil {
			return dc.Errorf(diskKind(err), "block.delete", id.String(), "%w", err)
		}
	}
	return nil
}

// erase gives a record's room back to the disk, except for its first page, which goes later as part of a [gap].
func (s *Store) erase(seg *segment, p place, whole bool) error {
	if whole {
		return seg.f.remove()
	}
	var dead [4]byte
	putMagic(dead[:], magicDead)
	_, err := s.cfg.writeMark(seg.f, dead[:], p.offset())
	full := diskKind(err) == dc.NoSpace // a copy-on-write filesystem needs space for the mark
	if (err == nil || full) && p.room() > align {
		err = seg.f.punch(p.offset()+align, p.room()-align)
		if err == nil && full {
			_, err = s.cfg.writeMark(seg.f, dead[:], p.offset())
		}
	}
	if errors.Is(err, os.ErrClosed) {
		return nil // another deletion emptied the segment
	}
	return err
}

// onFile runs do on the descriptor of f; os.ErrClosed if it is closed.
func onFile(f *os.File, do func(fd int) error) error {
	c, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var result error
	if err := c.Control(func(fd uintptr) { result = do(int(fd)) }); err != nil {
		return os.ErrClosed // its only error, but not by that name
	}
	return result
}

// Sync returns when every block whose Put returned before is on stable storage.
func (s *Store) Sync() error {
	want := s.written.Load()
	s.syncMu.Lock()
	defer s.syncMu.Unlock()
	if s.synced >= want {
		return s.failure()
	}
	upTo := s.written.Load()
	s.mu.Lock()
	var dirty, sealed []*segment
	for _, seg := range s.unsynced {
		if seg.dirty {
			seg.dirty = false
			dirty = append(dirty, seg)
		}
		if seg != s.active && len(seg.writing) == 0 {
			sealed = append(sealed, seg)
		}
	}
	s.unsynced = slices.DeleteFunc(s.unsynced, func(seg *segment) bool { return slices.Contains(sealed, seg) })
	s.mu.Unlock()
	for _, seg := range dirty {
		err := seg.f.control(s.cfg.fdatasync)
		if err != nil && !errors.Is(err, os.ErrClosed) { // closed: the segment was emptied and removed meanwhile
			return s.fail(fmt.Errorf("fdatasync of %s: %w", seg.f.Name(), err))
		}
	}
	for _, seg := range sealed {
		seg.f.release()
	}
	s.synced = upTo
	return s.failure()
}

// isSynced tells without waiting whether [Store.Sync] has nothing to do.
func (s *Store) isSynced() bool {
	if !s.syncMu.TryLock() {
		return false
	}
	defer s.syncMu.Unlock()
	return s.synced >= s.written.Load()
}

// refuse closes the store to all further writes, and tells whether it was open.
func (s *Store) refuse(err error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	first := s.failed == nil
	if first {
		s.failed = err
	}
	return first
}

func (s *Store) failure() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failed
}

// fail closes the store to all further use: what the kernel lost after a failed fsync cannot be known.
func (s *Store) fail(err error) error {
	err = dc.Errorf(dc.Internal, "block.sync", s.cfg.Dir, "%w", err)
	if s.refuse(err) {
		s.cfg.Log.Error("block store failed", "dir", s.cfg.Dir, "err", err)
		s.cfg.Fatal(err)
	}
	return err
}

// Stats tells what the store holds.
func (s *Store) Stats() Stats {
	s.measure()
	return s.lastStats()
}

// lastStats is [Store.Stats] without a call to the filesystem.
func (s *Store) lastStats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	free := max(0, s.freeLocked(file.NoReserve))
	return Stats{
		Blocks: s.index.count, Bytes: s.bytes, Free: free, Total: free + s.bytes,
		ForRepair: max(0, s.freeLocked(file.RepairReserve)-free),
		ForShrink: max(0, s.freeLocked(file.ShrinkReserve)-free),
	}
}

// Blocks lists all blocks by id, as they are now.
func (s *Store) Blocks() []file.BlockID {
	x := s.snapshot()
	return mergeIDs(x.count, x.first())
}

// BlocksAfter lists the first blocks whose ids follow after. Reads wait meanwhile, so limit should be a page.
func (s *Store) BlocksAfter(after file.BlockID, limit int) []file.BlockID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return mergeIDs(min(limit, s.index.count), s.index.after(after))
}

func (s *Store) snapshot() *index {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.index.snapshot()
}

// Info tells for which inode a block was written here, and when by this node's clock; ok is false if it is not here or not readable.
func (s *Store) Info(id file.BlockID) (ino file.Ino, put time.Time, ok bool) {
	p, seg := s.find(id)
	if seg == nil {
		return 0, time.Time{}, false
	}
	h, err := s.header(id, p, seg)
	if err != nil {
		return 0, time.Time{}, false
	}
	return file.Ino(h.ino), time.UnixMilli(h.stampMS), true
}

// background syncs, and leaves checkpoints to another goroutine, since one can take seconds.
func (s *Store) background(ctx context.Context, checkpoints chan struct{}) {
	tick := time.NewTicker(syncEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if s.Sync() != nil {
			return
		}
		if due, _ := s.checkpointDue(); due {
			chans.Wake(checkpoints)
		}
	}
}

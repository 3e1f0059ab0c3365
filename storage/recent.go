package storage

import (
	"bytes"
	"iter"

	"missingos/srv/dc"
)

// Writing to Badger costs a caller more than all else of a small command, and most of what busy groups write is written over a moment later. The log
// has it all. So with Config.WriteAfter the rows of the latest entries stay in memory, over Badger's, and go there together: when they are many, at the
// entries at which every replica has a version (see Shard.Hold), after that time, and when somebody needs Badger to have them (docs/design/storage.md#write-buffer).
//
// A recent is those rows. It is changed only under the shard's apply and mu, and only while no view reads it: entries that find it in use
// have it written instead, and begin another.
type recent struct {
	rows    rowMap
	bytes   int   // of keys and values
	base    Mark  // of the state in Badger beneath
	clock   int64 // of that
	readers int   // guarded by the shard's mu
}

// gather keeps the rows of over in memory and lets views see the state after m, unless the recent rows are being read. Called under apply.
func (s *Shard) gather(over *overlay, m Mark, clock int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.gen
	switch r := g.recent; {
	case r == nil:
		g.recent = &recent{rows: over.rows, bytes: over.bytes, base: s.applied, clock: s.clock}
		s.writer.set(s.cfg.WriteAfter, func() { _ = s.writeRecent() }) // a failure has stopped the shard
	case r.readers > 0:
		return false
	default:
		for row := range over.rows.all {
			old := r.rows.put(row)
			r.bytes += len(row.key) + len(row.value) - len(old.key) - len(old.value)
		}
	}
	s.showLocked(over, m, clock)
	return true
}

// write writes the recent rows and those of over to Badger, and lets views see the state after m. Called under apply.
func (s *Shard) write(over *overlay, m Mark, clock int64) error {
	g := s.gen
	rows, count := iter.Seq[row](over.rows.all), over.rows.rows
	if g.recent != nil {
		rows, count = merged(&g.recent.rows, &over.rows), count+g.recent.rows.rows
	}
	if err := s.cfg.MakeRoom(); err != nil {
		return &Fault{err}
	}
	if err := g.write(rows, count, m, clock, s.cfg.BootID); err != nil {
		return &Fault{err}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g.recent = nil
	s.showLocked(over, m, clock)
	return nil
}

func (s *Shard) showLocked(over *overlay, m Mark, clock int64) {
	s.gen.cache.advance(&over.rows, m.Index)
	s.applied, s.clock = m, clock
	s.wakeLocked()
	s.collectSoonLocked()
}

// writeRecent returns when Badger has all that was applied before the call. The caller holds no lock of the shard.
func (s *Shard) writeRecent() error {
	if !s.hasRecent() {
		return nil // without waiting for apply, which a restore holds for long
	}
	s.apply.Lock()
	defer s.apply.Unlock()
	return s.writeRecentApplying()
}

// writeRecentApplying is writeRecent under apply.
func (s *Shard) writeRecentApplying() error {
	if !s.hasRecent() {
		return nil
	}
	l := s.ledger
	err := s.write(&overlay{}, Mark{l.applied, l.term}, l.clock)
	if err != nil {
		s.fail(err)
	}
	return err
}

func (s *Shard) hasRecent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failed == nil && s.gen.recent != nil
}

// writtenLocked is the latest state that Badger has.
func (s *Shard) writtenLocked() (m Mark, clock int64) {
	if r := s.gen.recent; r != nil {
		return r.base, r.clock
	}
	return s.applied, s.clock
}

// pinWritten holds the state that Badger has.
func (s *Shard) pinWritten() (*Pinned, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.filesLocked(true); err != nil {
		return nil, err
	}
	m, clock := s.writtenLocked()
	return s.pinAtLocked(m, clock, nil), nil
}

// version is that of Badger's rows in the state after entry at, whose recent rows r are; r may be nil.
func (r *recent) version(at dc.Index) dc.Index {
	if r == nil {
		return at
	}
	return r.base.Index
}

// merged yields the rows of both in order; where both have a key, newer's.
func merged(older, newer *rowMap) iter.Seq[row] {
	return func(yield func(row) bool) {
		rest := make([]row, 0, newer.rows)
		for r := range newer.all {
			rest = append(rest, r)
		}
		for r := range older.all {
			order := 1
			for ; len(rest) > 0; rest = rest[1:] {
				if order = bytes.Compare(rest[0].key, r.key); order >= 0 {
					break
				}
				if !yield(rest[0]) {
					return
				}
			}
			if order != 0 && !yield(r) {
				return
			}
		}
		for _, r := range rest {
			if !yield(r) {
				return
			}
		}
	}
}

package logstore

import (
	"time"

	"missingos/srv/dc"
)

const (
	// idleCheck is how often a log whose last write has no marker after it looks whether it is idle.
	idleCheck = 500 * time.Millisecond
	// sectorBytes is how much a disk is taken to lose at once.
	sectorBytes = 4 * dc.KiB
)

// tail tracks whether a marker follows the last write. Without one, damage to that write looks like a torn write.
// Its fields are under Shared.mu.
type tail struct {
	timer    *time.Timer // runs while unmarked
	unmarked bool
	busy     bool // there was a write since the timer was set
}

// wrote notes a write that holds records of groups.
func (t *tail) wrote() {
	if t.unmarked {
		t.busy = true
		return
	}
	t.unmarked, t.busy = true, false
	t.timer.Reset(idleCheck)
}

// markIfIdleLocked is called when the tail's timer fires.
func (s *Shared) markIfIdleLocked() {
	if s.tail.busy || s.writing || s.next != nil {
		s.tail.busy = false
		s.tail.timer.Reset(idleCheck)
		return
	}
	s.markLocked()
}

// markLocked writes a marker after the last write, in a sector of its own so that both are not lost together. The
// padding is a write of its own, because all that precedes a marker must be durable. Nobody may be writing.
func (s *Shared) markLocked() {
	if !s.tail.unmarked {
		return
	}
	s.tail.unmarked = false
	padding := -(s.end + recordBytes) & (sectorBytes - 1)
	for _, size := range []int64{padding, 0} {
		if s.next != nil || s.err != nil { // the next write begins with a marker
			return
		}
		marker := record{kind: kindBatch, payload: zeros[:size]}
		s.next = &batch{done: make(chan struct{}), buf: marker.append(s.buf)}
		s.buf = nil
		s.writeNextLocked()
	}
}

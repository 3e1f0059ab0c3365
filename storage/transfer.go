package storage

import (
	"time"

	"missingos/srv/dc"
)

// estimateAfter is how long a phase of a transfer runs before its rate is trusted.
const estimateAfter = time.Second

// A Transfer describes the calls of Restore since the last one that succeeded. It is zero if there were none.
type Transfer struct {
	Index   dc.Index      // of the state that the shard has in part; 0 if it has nothing yet
	Left    time.Duration // until all rows are received, or then until they are in place; 0 if it is not known
	Stalled time.Duration // since it last got further than it had been
	// Repeating is the time since it got further than with any earlier state, if it has begun again more than once.
	Repeating time.Duration
}

// Transfer tells how the replacement of the state is getting on, also between two attempts.
func (s *Shard) Transfer() Transfer {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &s.transfer
	if p.advanced.IsZero() {
		return Transfer{Index: p.index}
	}
	if s.receipt == nil && s.applied.Index != p.applied { // the log has made it unnecessary
		return Transfer{}
	}
	return Transfer{Index: p.index, Left: p.left(), Stalled: time.Since(p.advanced), Repeating: p.repeating()}
}

// A phase is a step of Restore that handles all rows.
type phase int

const (
	phaseRereading phase = iota // what an earlier attempt has received
	phaseReceiving
	phaseInstalling
)

// transferProgress measures a transfer in bytes of rows. It is guarded by the shard's mu.
type transferProgress struct {
	index    dc.Index
	applied  dc.Index // of the state that is being replaced
	furthest uint64   // the most bytes received plus installed
	advanced time.Time
	reread   uint64 // the most bytes read again since furthest grew

	restarts int    // with another state
	best     uint64 // furthest, of all states
	bestAt   time.Time

	phase              phase
	began              time.Time
	first, done, total uint64 // of the phase
}

// note records that done of total bytes of the state after an entry have passed a phase.
func (p *transferProgress) note(index dc.Index, ph phase, done, total uint64) {
	now, reached := time.Now(), done
	if ph == phaseInstalling {
		reached += total
	}
	if index != p.index {
		if p.index != 0 {
			p.restarts++
		}
		p.index, p.furthest = index, 0
	}
	if reached > p.furthest || p.advanced.IsZero() {
		p.furthest, p.advanced, p.reread = reached, now, 0
	}
	if ph == phaseRereading && done > p.reread {
		p.reread, p.advanced = done, now
	}
	if reached > p.best || p.bestAt.IsZero() {
		p.best, p.bestAt = reached, now
	}
	if ph != p.phase || done <= p.done {
		p.phase, p.began, p.first = ph, now, done
	}
	p.done, p.total = done, total
}

func (p *transferProgress) repeating() time.Duration {
	if p.restarts <= 1 {
		return 0
	}
	return time.Since(p.bestAt)
}

func (p *transferProgress) left() time.Duration {
	took := time.Since(p.began)
	if p.phase == phaseRereading || took < estimateAfter || p.done == p.first || p.done >= p.total {
		return 0
	}
	const longest = 365 * 24 * time.Hour
	return time.Duration(min(float64(took)*float64(p.total-p.done)/float64(p.done-p.first), float64(longest)))
}

// transferred is transferProgress.note under the lock.
func (s *Shard) transferred(index dc.Index, ph phase, done, total uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.receipt == nil && s.applied.Index != s.transfer.applied {
		s.transfer = transferProgress{}
	}
	s.transfer.applied = s.applied.Index
	s.transfer.note(index, ph, done, total)
}

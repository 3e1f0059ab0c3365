package turns

import (
	"time"

	"missingos/fs/datafs/internal/dbindex"
)

// A turn can end while a thread holds one of LMDB's mutexes. The caller then keeps a lock for that mutex until its next
// turn, which shows the others that the holder lives. A futex belongs to one connection, so the release wakes no waiter
// elsewhere. Their own daemon does that.

// Mutexes is what a member knows of the mutexes.
type Mutexes struct {
	Own     dbindex.Mutexes // held on its connection at the end of its last turn
	Remote  dbindex.Mutexes // held elsewhere at the beginning of that turn, or of the present one
	Waiters dbindex.Mutexes // for which a thread has begun to wait while they were remote
}

// HeldElsewhere gives the mutexes whose locks the caller is to test before [Member.Prepare].
func (m *Member) HeldElsewhere(header *dbindex.Header) dbindex.Mutexes {
	if !m.knows(header) {
		return 0
	}
	return header.Held() &^ m.state.Mutexes.Own
}

func (m *Member) heldHere(header *dbindex.Header) dbindex.Mutexes {
	if !m.knows(header) {
		return 0
	}
	return header.Held() &^ m.state.Mutexes.Remote
}

// Tend is called regularly. It tells whether the caller is to test the locks of [State.Watched], act on
// [State.Tested], and report [Member.TendEnded].
func (m *Member) Tend() (start bool) {
	s := m.state.Mutexes
	start = !m.tended && (s.Waiters != 0 || s.Remote != 0 && m.state.HasTurn)
	m.tended = m.tended || start
	return start
}

// TendEnded follows also a failure.
func (m *Member) TendEnded() { m.tended = false }

// Watched gives the mutexes for which a thread of this connection may be waiting in vain.
func (s State) Watched() dbindex.Mutexes { return s.Mutexes.Remote | s.Mutexes.Waiters }

// A Remedy is what waiters need.
type Remedy int

// The remedies.
const (
	Nothing Remedy = iota
	EndTurn        // a holder has died, and the next turn repairs the index
	Wake           // take the turn, wake the waiters, and report [Member.Woke]
)

// Tested takes those of Watched that other members still keep. s is the state from before that test.
func (s State) Tested(kept dbindex.Mutexes) Remedy {
	switch {
	case s.HasTurn && s.Mutexes.Remote&^kept != 0:
		return EndTurn
	case s.Mutexes.Waiters&^kept != 0:
		return Wake
	}
	return Nothing
}

// Woke notes that all waiters try again. They get a whole turn for that.
func (m *Member) Woke(now time.Time) { m.state.Mutexes.Waiters, m.began = 0, now }

// HolderDied notes that a thread has ended while the kernel could not free its mutexes. It gives those whose locks the
// caller is to release. thread is the id in its own namespace.
func (m *Member) HolderDied(header *dbindex.Header, thread uint32) dbindex.Mutexes {
	dead := m.state.Mutexes.Own & header.HeldBy(thread)
	m.state.Mutexes.Own &^= dead
	return dead
}

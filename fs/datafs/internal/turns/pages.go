package turns

import (
	"time"

	"missingos/fs/datafs/internal/dbindex"
)

// faultWait is how long a fault waits for a drop. It grows with each drop that a fault has made useless.
const faultWait = 4 * time.Millisecond

// A withdrawal is the series of drops that ends a turn.
type withdrawal struct {
	delay    time.Duration // for faults during the present drop, or the last
	wanted   bool          // a drop has been asked for
	dropping bool          // the kernel goes through the pages
	filled   bool          // it has got a page since it began to
}

// A Verdict is the answer to a page fault.
type Verdict int

// The verdicts.
const (
	Serve    Verdict = iota
	TakeTurn         // and report the fault again
	// AwaitDrop is for a fault during a drop, which belongs to the next turn. But the drop may be waiting for that
	// very page. So the caller waits until the drop has ended or the delay is over, and reports [Member.FaultWaited].
	AwaitDrop
)

// Fault notes that the kernel asks for a page.
func (m *Member) Fault() (_ Verdict, delay time.Duration) {
	if m.dropping && !m.filled {
		return AwaitDrop, m.delay
	}
	return m.FaultWaited(), 0
}

// FaultWaited is Fault for one that must not wait for a drop again.
func (m *Member) FaultWaited() Verdict {
	if !m.state.HasTurn {
		return TakeTurn
	}
	m.filled = true
	return Serve
}

// Withdraw comes before each drop that is to end the turn. afresh says that no fault has made the last one useless.
func (m *Member) Withdraw(afresh bool) {
	if afresh {
		m.delay = 0
	}
	m.wanted, m.delay = true, min(m.delay+faultWait, 3*LeastTurn)
}

// DropBegins comes just before the kernel goes through the pages, for any reason. It tells whether faults now wait.
func (m *Member) DropBegins() bool {
	if !m.wanted || m.dropping {
		return false
	}
	m.dropping, m.filled = true, false
	return true
}

// AwaitsRelease tells whether the turn is to go on after a drop, for a moment at which no thread holds a mutex. Another
// member may be waiting for that. lasted is the time since the first drop.
func (m *Member) AwaitsRelease(header *dbindex.Header, lasted time.Duration) bool {
	return m.heldHere(header) != 0 && lasted < WriterTurn
}

// DropEnded follows Withdraw. The turn ends if the drop is final and has left no page. header is as it has left it.
func (m *Member) DropEnded(final bool, header *dbindex.Header) {
	if m.dropping && final && !m.filled {
		s := &m.state.Mutexes
		s.Own, s.Waiters = m.heldHere(header), s.Waiters|header.Awaited()&s.Remote
		m.state.HasTurn = false
	}
	m.wanted, m.dropping = false, false
}

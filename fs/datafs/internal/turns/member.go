package turns

import (
	"time"

	"missingos/fs/datafs/internal/dbindex"
)

const (
	// LeastTurn is how long a turn lasts at least, so that a transaction gets done in one.
	LeastTurn = 30 * time.Millisecond
	// WriterTurn takes its place while a process has an exclusive lock or a mutex, for which others may wait.
	WriterTurn = 10 * LeastTurn
)

// A State is what a member leaves to the next daemon.
type State struct {
	HasTurn   bool
	OnlyReads bool // this turn began without a handle that can write
	Damaged   bool // and so the index could not be repaired
	Opaque    bool // the index has a layout that is not proved
	Mutexes   Mutexes
}

// A Member is one connection's part in a database.
type Member struct {
	engine dbindex.Engine
	state  State
	began  time.Time
	joined bool // it was not the first, and has not had a turn yet

	recalled, tended bool // a task of the caller is at work on that

	withdrawal
}

// New gives a member that an earlier daemon has left in a state, or with the zero State the first user of a database.
func New(engine dbindex.Engine, s State) Member { return Member{engine: engine, state: s} }

// State gives the present state.
func (m *Member) State() State { return m.state }

// Joined notes that the index was not built on this connection.
func (m *Member) Joined() { m.joined = true }

// Locked notes that the caller has the lock. Until [Member.Through], a writer who joins must end this turn.
func (m *Member) Locked() { m.state.OnlyReads = true }

// Through notes whether the handle that is used for this turn can write.
func (m *Member) Through(writable bool) { m.state.OnlyReads = !writable }

// Begin notes that the index is published as a plan has it. It is followed by [Member.Continue].
func (m *Member) Begin(p Plan) {
	m.state.Damaged = p.repairs && !p.writable
	m.state.Mutexes.Remote = p.remote
	m.joined = false
}

// Continue lets faults be served. The caller has released the locks for the member's own mutexes.
func (m *Member) Continue(now time.Time) {
	m.state.HasTurn, m.state.Mutexes.Own, m.began = true, 0, now
}

// Rest gives how much longer the turn is to last at least, and how much longer at most if a process writes.
func (m *Member) Rest(now time.Time) (least, forWriter time.Duration) {
	lasted := now.Sub(m.began)
	return LeastTurn - lasted, WriterTurn - lasted
}

// Recall notes that another member asks for the turn. It tells whether the caller is to end the turn, and then to
// report [Member.RecallEnded]. Otherwise that is under way.
func (m *Member) Recall() (start bool) {
	start, m.recalled = !m.recalled, true
	return start
}

// RecallEnded follows also a failure. The next question then brings another try.
func (m *Member) RecallEnded() { m.recalled = false }

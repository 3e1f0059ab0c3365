package kv

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/internal/gate"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Requests wait here, in order of arrival, for the rows that prepared transactions have locked. The state machine
// refuses a locked row by itself, so the queue only saves retries and prevents starvation.

const (
	// unknownLocks is rowQueue.locks until the leader has looked.
	unknownLocks = -1
	// expiryWait is how long the removal of expired rows waits for locks. It skips the rows that are still locked.
	expiryWait = 50 * time.Millisecond
)

type rowID struct {
	table uint64
	name  string // the first component of a key
}

// A rowSet is some rows, or all rows of a table, or of the group if that is 0.
type rowSet struct {
	rows  map[rowID]bool
	whole bool
	table uint64
}

func wholeTable(table uint64) rowSet { return rowSet{whole: true, table: table} }

func rowsOf(table uint64, keys ...[]byte) rowSet {
	return rowSet{rows: map[rowID]bool{}}.with(table, keys)
}

func (s rowSet) with(table uint64, keys [][]byte) rowSet {
	for _, key := range keys {
		s.rows[rowID{table, string(dc.Route(key, false))}] = true
	}
	return s
}

func (s rowSet) covers(table uint64) bool { return s.whole && (s.table == 0 || s.table == table) }

func (s rowSet) overlaps(t rowSet) bool {
	if s.whole || !t.whole && len(t.rows) < len(s.rows) {
		s, t = t, s
	}
	for row := range s.rows {
		if t.rows[row] || t.covers(row.table) {
			return true
		}
	}
	return s.whole && (s.covers(t.table) || t.covers(s.table))
}

func rowsOfParts(parts []*command.KVPart) rowSet {
	rows := rowsOf(0)
	for _, p := range parts {
		rows = rows.with(p.Txn.Table, kv.TxnKeys(p.Txn))
	}
	return rows
}

// A purpose says whom a waiter excludes.
type purpose int

const (
	using purpose = iota
	preparing
	deciding
	holding
	expiring // like using, but it waits only briefly
)

func (p purpose) excludes(q purpose) bool { return p == preparing || p == holding && q == deciding }

type waiter struct {
	purpose purpose
	rows    rowSet
	ignored [][]byte // the transactions whose locks it does not wait for
	ahead   []chan struct{}
	left    chan struct{}
	leave   func() // may be repeated
}

type rowQueue struct {
	locks    atomic.Int64 // how many transactions are prepared
	prepares atomic.Int64 // and how many are in the queue

	mu      sync.Mutex
	waiters []*waiter
	changed chan struct{} // closed when the locks change
}

func newRowQueue() *rowQueue {
	q := &rowQueue{changed: make(chan struct{})}
	q.locks.Store(unknownLocks)
	return q
}

func (q *rowQueue) enter(p purpose, rows rowSet) *waiter {
	w, prepares := &waiter{purpose: p, rows: rows, left: make(chan struct{})}, int64(0)
	if p == preparing {
		prepares = 1
	}
	w.leave = sync.OnceFunc(func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.waiters = slices.DeleteFunc(q.waiters, func(other *waiter) bool { return other == w })
		q.prepares.Add(-prepares)
		close(w.left)
	})
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, other := range q.waiters {
		if (p.excludes(other.purpose) || other.purpose.excludes(p)) && rows.overlaps(other.rows) {
			w.ahead = append(w.ahead, other.left)
		}
	}
	q.waiters = append(q.waiters, w)
	q.prepares.Add(prepares)
	return w
}

// locksChanged runs on the apply path.
func (q *rowQueue) locksChanged(prepared int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.locks.Store(int64(prepared))
	close(q.changed)
	q.changed = make(chan struct{})
}

func (q *rowQueue) idle() bool { return q.prepares.Load() == 0 && q.locks.Load() == 0 }

func (q *rowQueue) nextChange() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.changed
}

// awaitRows is awaitLocks for a read.
func (s *Service) awaitRows(ctx context.Context, g dc.GroupID, rows func() rowSet) (release func(), err error) {
	t := s.leaders.Of(g)
	if t == nil || t.queue.idle() {
		return func() {}, nil
	}
	ctx, cancel := gate.WithTimeToAnswer(ctx)
	defer cancel()
	return t.awaitLocks(ctx, rows)
}

// awaitLocks returns when no transaction has locked the rows. Later prepares of them wait until release is called. In a
// group without such transactions it costs nothing and holds nothing.
func (t *term) awaitLocks(ctx context.Context, rows func() rowSet) (release func(), err error) {
	if t.queue.idle() {
		return func() {}, nil
	}
	return t.await(ctx, t.queue.enter(using, rows()))
}

// awaitExpiry gives rows a chance to expire that one transaction after another locks.
func (t *term) awaitExpiry(ctx context.Context, rows func() rowSet) (release func()) {
	ctx, cancel := context.WithTimeout(ctx, expiryWait)
	defer cancel()
	release, err := t.awaitLocks(ctx, rows)
	if err != nil {
		return func() {}
	}
	return release
}

// await waits for those ahead of w, and then for the locks. After an error w has left the queue.
func (t *term) await(ctx context.Context, w *waiter) (release func(), err error) {
	for err = t.awaitAhead(ctx, w); err == nil; {
		changed := t.queue.nextChange()
		var blocker *command.KVIntent
		if blocker, err = t.blocker(w); blocker != nil {
			err = t.awaitClosed(ctx, w, changed)
		} else if err == nil {
			return w.leave, nil
		}
	}
	w.leave()
	return nil, err
}

func (t *term) awaitAhead(ctx context.Context, w *waiter) (err error) {
	for ; err == nil && len(w.ahead) > 0; w.ahead = w.ahead[1:] {
		err = t.awaitClosed(ctx, w, w.ahead[0])
	}
	return err
}

func (t *term) awaitClosed(ctx context.Context, w *waiter, c <-chan struct{}) error {
	select {
	case <-c:
		return nil
	case <-t.ended:
		return t.deposed()
	case <-ctx.Done():
	}
	if blocker, _ := t.blocker(w); blocker != nil {
		return stillLocked(ctx, blocker)
	}
	return dc.Errorf(dc.KindOf(ctx.Err()), "kv", "", "waiting for earlier transactions: %w", ctx.Err())
}

func (t *term) deposed() error {
	return dc.Errorf(dc.NotLeader, "kv", "", "this node no longer leads group %s", t.r.Group())
}

// stillLocked is the error of a request whose context has ended while it waited for a transaction.
func stillLocked(ctx context.Context, by *command.KVIntent) error {
	return dc.Errorf(dc.KindOf(ctx.Err()), "kv", "",
		"a row is locked by a transaction that waits for group %s; see dcctl status", dc.GroupID(by.Coordinator))
}

// blocker returns a transaction that has locked one of w's rows, or nil.
func (t *term) blocker(w *waiter) (found *command.KVIntent, err error) {
	err = t.r.Local(func(rd storage.Reader) error {
		var id []byte
		isID := func(other []byte) bool { return bytes.Equal(other, id) }
		for row := range w.rows.rows {
			if id = kv.LockedBy(rd, row.table, []byte(row.name)); id != nil && !slices.ContainsFunc(w.ignored, isID) {
				break
			}
			id = nil
		}
		if id == nil && !w.rows.whole {
			return nil
		}
		for _, intent := range kv.Prepared(rd) {
			if isID(intent.Id) || slices.ContainsFunc(intent.Tables, w.rows.covers) {
				found = intent
				break
			}
		}
		return nil
	})
	return found, err
}

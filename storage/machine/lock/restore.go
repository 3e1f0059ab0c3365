package lock

import (
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/rowkinds"
)

// Restore prepares the state of a backup for a new cluster. It ends all sessions, which frees their locks and removes
// their ephemeral files, and drops the history. Later revisions and fencing tokens are above floor.
func Restore(e *edit.Editor, floor uint64) {
	// All sessions end before any lock is released, so that no waiter gets one.
	e.Each(prefixed([]byte{rowSession}), func(tx storage.Tx, key, value []byte) {
		se := &command.LockSession{}
		decode(value, se)
		se.Ended, se.Lost = true, false
		tx.Set(key, encode(se))
	})
	var reaped uint64
	repeat(e, func(s *stage) bool {
		next := Sessions(s, reaped, 1)
		if len(next) > 0 && !s.reap(next[0]) {
			reaped = next[0].Session
		}
		return len(next) > 0
	})
	repeat(e, func(s *stage) bool {
		res, err := s.compact(&command.LockCompact{Through: s.state.Revision})
		e.Fail(err)
		return res.GetMore()
	})
	repeat(e, func(s *stage) bool {
		st := s.state
		st.Revision = max(st.Revision+1, floor)
		st.Compacted, st.Swept = st.Revision, st.Revision
		markKeysRestored(st)
		return false
	})
	rowkinds.Lock.Clear(e) // of the queues, only lock-delays are left
}

// repeat runs step as a command until it returns false.
func repeat(e *edit.Editor, step func(s *stage) (more bool)) {
	e.Repeat(func(tx storage.Tx) bool {
		s := newStage(tx)
		s.past, s.lean = true, true
		more := step(s)
		s.flush()
		return more
	})
}

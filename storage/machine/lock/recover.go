package lock

import "missingos/storage"

// Recover edits a state that may have lost its latest entries. Later revisions, fencing tokens and sessions are above
// floor. The history has no gaps, so what came before counts as compacted, and the leader removes it.
func Recover(tx storage.Tx, floor uint64) {
	s := newStage(tx)
	st := s.state
	st.Revision = max(st.Revision+1, floor)
	st.Compacted = st.Revision
	st.NextSession, st.Epoch = max(st.NextSession, floor), max(st.Epoch, floor)
	markKeysRestored(st)
	s.flush()
}

package kv

import (
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/rowkinds"
)

// Restore prepares the state of a backup for a new cluster. Later revisions are above floor, and the history before
// it can no longer be read. Rows keep their versions. Unfinished moves and renames are left to the first leader.
func Restore(e *edit.Editor, floor uint64) {
	e.Do(func(tx storage.Tx) {
		state := loadState(tx)
		floor = max(state.Revision+1, floor)
		state.Revision, state.ClockMs = floor, 0
		tx.Set(stateKey, encode(state))
	})
	rowkinds.KV.Clear(e)
	e.Each(under([]byte{rowTable}), func(tx storage.Tx, key, value []byte) {
		t := &command.KVTable{}
		if decode(value, t); !t.Dropped {
			t.Oldest = floor
			tx.Set(key, encode(t))
		}
	})
}

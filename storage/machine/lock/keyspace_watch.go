package lock

import (
	"missingos/storage"
	"missingos/storage/command"
)

// KeysUnchanged reports whether a range of keys is known to have no event at a revision or after it. It needs no
// history, so a watcher can resume although other changes have pushed its revision out.
func KeysUnchanged(r storage.Reader, st *command.LockState, dir string, key, end []byte, from uint64) bool {
	switch {
	case from <= st.KeysRestored:
		return false
	case st.LastKeyChange < from:
		return true
	case len(end) > 0:
		return false
	}
	f := Stat(r, KeyPath(dir, key))
	return f != nil && f.Version < from
}

// markKeysRestored notes that watchers may have seen changes of keys that this state lacks.
func markKeysRestored(st *command.LockState) {
	if st.KeySpaces {
		st.KeysRestored = st.Revision
	}
}

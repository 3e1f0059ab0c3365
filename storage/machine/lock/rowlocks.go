package lock

import (
	"strings"

	"missingos/srv/dc"
)

// checkLockName is CheckPath for the name of a lock, which may also be a row's (dc.RowLock). Release 0.11 refuses
// those, so the service proposes them only in format 0.12.
func checkLockName(op, name string) error {
	if dc.IsRowLock(name) {
		_, name, _ = strings.Cut(name, "/")
	}
	return CheckPath(op, name)
}

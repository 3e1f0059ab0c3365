package dc

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// rowLockPrefix begins the names of the locks of rows in the lock store. No file of /dc/lock can have such a name,
// because ".dc" is reserved.
const rowLockPrefix = ".dc/rows/"

// RowLock returns the name in the lock store of a row's flock(2) lock, or of its fcntl(2) lock. The key is hashed
// because it may be longer than a name and hold any byte.
func RowLock(table uint64, key string, flock bool) string {
	kind := "fcntl"
	if flock {
		kind = "flock"
	}
	return fmt.Sprintf("%s%d/%x/%s", rowLockPrefix, table, sha256.Sum256([]byte(key)), kind)
}

// IsRowLock reports whether name is of the kind that [RowLock] returns.
func IsRowLock(name string) bool { return strings.HasPrefix(name, rowLockPrefix) }

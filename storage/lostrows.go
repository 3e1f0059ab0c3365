package storage

import (
	"strings"
	"sync/atomic"

	"github.com/dgraph-io/badger/v4"
)

// Badger ignores the error when a compaction cannot create one of its tables, and commits the others: the versions of
// that table are lost. It does log how many versions it has put into each table, so flatten counts them.

// keptMessage begins that message. Its second argument is the number.
const keptMessage = "[%d] LOG Compact. Added %d keys."

// Debugf logs nothing. It counts the versions that compactions keep.
func (l badgerLog) Debugf(format string, args ...any) {
	if strings.HasPrefix(format, keptMessage) {
		n, _ := args[1].(uint64)
		l.kept.Add(n)
	}
}

// A mergeCheck compares what each merge has kept with the tables that it has made. No compactors may run beside it.
type mergeCheck struct {
	db    *badger.DB
	kept  *atomic.Uint64
	known map[uint64]bool // the tables before the merge
}

func newMergeCheck(db *badger.DB) *mergeCheck {
	c := &mergeCheck{db: db, kept: db.Opts().Logger.(badgerLog).kept}
	c.lost()
	return c
}

// lost returns how many versions the merge since the last call has lost. It must be called between all merges.
func (c *mergeCheck) lost() uint64 {
	missing, now := c.kept.Swap(0), map[uint64]bool{}
	for _, t := range c.db.Tables() {
		if now[t.ID] = true; t.Level > 0 && !c.known[t.ID] { // new tables in level 0 come from memtables
			missing -= min(missing, uint64(t.KeyCount))
		}
	}
	c.known = now
	return missing
}

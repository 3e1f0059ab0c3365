package storage

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/dgraph-io/badger/v4"
)

const (
	// mergeRetry is the pause after a refused merge. Badger would repeat it twenty times a second.
	mergeRetry = time.Second
	// mergeRetryDoublings is how often the pause doubles while merges are refused in a row.
	mergeRetryDoublings = 8
	// maxRefusals in a row end the process if there are maxStrayTables files that only a restart removes.
	maxRefusals    = 10
	maxStrayTables = 10
	// mergeSpaceBytes must be free for a merge to create another table, and more in proportion for a larger one.
	mergeSpaceBytes = 8 * tableBytesMax
	// forcedMergeTables must fit on the disk for a merge that cannot wait. The next start chooses smaller tables.
	forcedMergeTables = 4
)

// refused is called by a merge that checkMerge has refused, after it created some tables. It pauses the merge.
func (l *badgerLog) refused(cause error, created int) {
	refusals, db := int(l.refusals.Add(1)), l.db.Load()
	full := db != nil && level0Full(db)
	kept := int(l.refusedTables.Add(int32(created)))
	defer l.refusedTables.Add(-int32(created))
	switch {
	case isCorrupt(cause):
		l.condemn(cause, full)
	case db != nil && refusals >= maxRefusals && strayTables(db)-kept >= maxStrayTables:
		// Badger keeps the file, and often its descriptor and mapping, when it fails to fill a table.
		l.cfg.Fatal(&Fault{fmt.Errorf("%d compactions have failed and left files that only a restart removes: %w",
			refusals, cause)})
	}
	// Closing waits for this pause, and so do writes once level 0 fills up. Without compactors the caller is flatten,
	// which gives up after one refusal.
	for range 1 << min(refusals-1, mergeRetryDoublings) {
		time.Sleep(cmp.Or(l.cfg.hooks.mergeRetry, mergeRetry))
		if db == nil || db.IsClosed() || db.Opts().NumCompactors == 0 || level0Full(db) {
			return
		}
	}
}

// awaitSpace pauses a worker of a merge that is about to create a table on a nearly full disk, unless writes wait for
// it. What is left there is needed to delete, and a table that does not fit kills the process. If the database is
// closed meanwhile, the merge is abandoned, and awaitSpace does not return.
func (l *badgerLog) awaitSpace() {
	if db := l.db.Load(); db != nil && db.Opts().NumCompactors > 0 && l.mustPause(db) {
		l.paused.Add(1)
		defer l.paused.Add(-1)
		for again := true; again; again = l.mustPause(db) {
			if db.IsClosed() {
				l.abandonMerge()
			}
			time.Sleep(cmp.Or(l.cfg.hooks.mergeRetry, mergeRetry))
		}
	}
	if l.cfg.MakeRoom != nil {
		if err := l.cfg.roomForTables(l.db.Load(), forcedMergeTables); err != nil {
			l.cfg.Fatal(&Fault{err})
		}
	}
}

func (l *badgerLog) mustPause(db *badger.DB) bool {
	levels := db.Levels()
	needed := max(mergeSpaceBytes, mergeSpaceBytes/tableBytesMax*levels[len(levels)-1].TargetFileSize)
	free, known := l.cfg.measureFree(l.path)
	return known && free < needed && !level0Full(db)
}

// hasPausedMerge tells whether a merge waits for space. It does not delay closing, which removes its new tables.
func hasPausedMerge(db *badger.DB) bool { return db.Opts().Logger.(*badgerLog).paused.Load() > 0 }

// level0Full tells whether Badger writes no further memtable until level 0 is merged.
func level0Full(db *badger.DB) bool {
	return db.Levels()[0].NumTables >= db.Opts().NumLevelZeroTablesStall
}

// strayTables counts the table files that are in no level.
func strayTables(db *badger.DB) int {
	files, _ := os.ReadDir(db.Opts().Dir)
	stray := 0
	for _, f := range files {
		if f.Type().IsRegular() && filepath.Ext(f.Name()) == ".sst" {
			stray++
		}
	}
	for _, level := range db.Levels() {
		stray -= level.NumTables
	}
	return stray
}

package storage

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/dgraph-io/badger/v4/y"
)

// With the option OnBlockRead, Badger verifies each block that it reads, but its iterators take a bad block for the end
// of the table. A lookup then finds nothing or an older version, a scan leaves rows out, and a compaction writes what
// remains into tables with good checksums. Badger reports none of this. The only trace is that it formats the exported
// error y.ErrChecksumMismatch, on the goroutine that read the block, so that error is replaced by one that acts.
//
// TestDamageOfAnOpenTableIsNeverServed and TestCompactionDoesNotHideDamage fail if Badger stops doing so.
func init() { y.ErrChecksumMismatch = mismatch{} }

type mismatch struct{}

// Error aborts a read with a *Fault, and holds a compaction back until its replica is out of service. Elsewhere, as
// when a table is opened, Badger returns the error itself.
func (mismatch) Error() string {
	switch {
	case calledFrom(".(*levelsController).subcompact"):
		compactionMetDamage()
	case calledFrom("/storage.reader.", "/storage.(*generation)."):
		panic(throughFmt{})
	}
	return "checksum mismatch"
}

// throughFmt carries a panic out of package fmt, which recovers from a panic in an Error method unless printing the
// panic's value panics too.
type throughFmt struct{}

func (throughFmt) Error() string {
	panic(corrupt("", "a block of a table does not match its checksum"))
}

// calledFrom tells whether the name of a function on the stack contains one of the parts.
func calledFrom(parts ...string) bool {
	var callers [64]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		for _, part := range parts {
			if strings.Contains(frame.Function, part) {
				return true
			}
		}
	}
	return false
}

// generations maps each *generation that is in use to its *Shard.
var generations sync.Map

// compactionMetDamage finds the damaged table among all open shards, since Badger does not say which it is. It returns
// only when the result of the compaction can no longer be served.
func compactionMetDamage() {
	found := false
	for key, value := range generations.Range {
		g, s := key.(*generation), value.(*Shard)
		if _, err := os.Stat(filepath.Join(g.path, "LOCK")); err != nil {
			continue // Badger is closed
		}
		if err := verifyTables(g.path, func(int) error { return nil }); isCorrupt(err) {
			found = true
			if g.condemn(err); s.isCurrent(g) {
				s.replaceOrFail(err)
			}
		}
	}
	if !found {
		// A panic would run Badger's deferred calls, which let the compaction finish.
		fmt.Fprintln(os.Stderr, "dcd: storage: a compaction read a damaged block, but no table on disk is damaged;",
			"check this machine's memory")
		os.Exit(1)
	}
}

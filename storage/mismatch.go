package storage

import (
	"runtime"
	"strings"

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

// Error aborts a read with a *Fault, and has a merge refused (merge.go). Elsewhere, as when a table is opened, Badger
// returns the error itself.
func (mismatch) Error() string {
	switch {
	case calledFrom(".(*levelsController).subcompact"):
		reportToMerge(func(m *merge) { m.badBlock = true })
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

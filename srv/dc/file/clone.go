package file

import "time"

// A TreeClone asks for a writable copy of a file or tree that shares its blocks.
type TreeClone struct {
	// Source is a relative path that begins in the directory Base. It may lead through one .dc/snapshots/NAME.
	Base   Ino
	Source string
	// Snapshot, if set, says that the source is Base as of that snapshot. The caller must be able to reach it.
	Snapshot SnapshotID
	// The copy gets Name in Dir.
	Dir  Ino
	Name string
	// Admit, if set, is told the size of the complete copy before that gets its name, and may refuse it.
	Admit func(Amount) error
}

// Limits of clones.
const (
	CloneEntries = 256              // names that one command copies
	CloneHold    = 30 * time.Second // how long an unfinished clone is kept after its node was last heard of
	// MaxCloneMemory bounds the directories that wait to be listed plus the files that wait for their other names.
	MaxCloneMemory = 1 << 22
)

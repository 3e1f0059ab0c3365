package file

import (
	"context"
	"math"
)

const (
	// TallyPage is about how many names a leader reads for one call of a tally.
	TallyPage = 2048
	// MaxTallyLinked is of how many files with several names the tallies of one node remember that they have counted them.
	MaxTallyLinked = 1 << 20
	// MaxTallyStops is how many names they may have met and not counted yet: up to 255 for each level of a tree.
	MaxTallyStops = 1 << 19
)

// A Tally is what a directory and all below it hold.
type Tally struct {
	Files    int64 // inodes of any type, the directory itself too
	Dirs     int64 // those of them that are directories
	Bytes    int64 // that were written: holes have none
	Size     int64 // the sum of the sizes of all but directories, up to the largest int64
	Unlisted int64 // directories that the reader may not list; nothing in them is counted
	Unsure   int64 // names that were counted though their files may have been already, beyond [MaxTallyLinked]
}

// Add adds u to t.
func (t *Tally) Add(u Tally) {
	t.Files += u.Files
	t.Dirs += u.Dirs
	t.Bytes += u.Bytes
	t.Size += min(u.Size, math.MaxInt64-t.Size) // sparse files can be as large as anybody likes
	t.Unlisted += u.Unlisted
	t.Unsure += u.Unsure
}

// Linked is a file with several names, of which a tally has met one.
type Linked struct {
	Ino         Ino
	Names       uint32
	Bytes, Size int64
}

// A Tallier makes a [Tally], a page at a time. It is for one goroutine.
type Tallier interface {
	// Run counts until all is counted or there is an error. After one, such as the end of ctx, it can go on where it was.
	Run(ctx context.Context) (Tally, error)
	// Close gives back what it remembers.
	Close()
}

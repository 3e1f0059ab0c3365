package file

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"time"

	"missingos/srv/dc"
)

// Rights are what a caller wants of a file, and how that is to be judged.
type Rights uint32

// The first three rights are the bits of access(2).
const (
	MayExec Rights = 1 << iota
	MayWrite
	MayRead
	// AsOpen judges the mode as for a file that is open already: its owner may do everything, and whoever may execute
	// it may read it.
	AsOpen
	// AnyMode leaves the file's own mode out. Only the directories above it and the policy count.
	AnyMode
)

// Verbs returns what the policy must allow for r. Executing a file reads it.
func (r Rights) Verbs() (verbs []dc.Verb) {
	if r&(MayRead|MayExec) != 0 {
		verbs = append(verbs, dc.VerbRead)
	}
	if r&MayWrite != 0 {
		verbs = append(verbs, dc.VerbWrite)
	}
	if r&MayExec != 0 {
		verbs = append(verbs, dc.VerbExec)
	}
	return verbs
}

// An Access is a use of an inode that needs permission.
type Access struct {
	Ino  Ino
	Want Rights
	// Name, if set, makes it a use of that name in the directory Ino, or with "." of the directory's names in general.
	// The caller must be able to search the directory, and Want is judged by the policy alone.
	Name string
	// Subtree extends the policy's check to everything below.
	Subtree bool
	// Block, if set, must hold the file's byte at Off.
	Block []byte
	Off   int64
	// BlockLen, if not 0, requires that the extent at Off covers so many bytes of Block from BlockOff on, as far as
	// the block has them.
	BlockOff int64
	BlockLen uint32
	// Snapshot, if set, makes it a use of the inode as it is in that snapshot.
	Snapshot SnapshotID
}

// Limits of the check that a caller can reach a file.
const (
	MaxLinksChecked = 64              // names of one file that are tried before all are read
	MaxDepthChecked = 1 << 15         // directories above it
	AncestorsTTL    = 3 * time.Second // how long a leader remembers directories of other groups
)

// workerCounterBits is how much of a worker's BlockID.Seq is a counter. It keeps the ids of one second apart.
const workerCounterBits = 24

// WorkerBlockID names a block that a worker writes; count grows with each. Whoever may name a block in a commit can
// read it, so the id cannot be guessed, and holds the time in place of Boot: see [BlockID.Recent].
func WorkerBlockID(node dc.NodeID, now time.Time, count uint64) BlockID {
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails
	seq := binary.BigEndian.Uint64(random[:])<<workerCounterBits | count%(1<<workerCounterBits)
	return BlockID{Node: uint32(node), Boot: uint32(now.Unix()), Seq: seq}
}

// Recent tells whether a worker's block is new enough for the worker to store, commit or discard it.
func (b BlockID) Recent(now time.Time) bool {
	return now.Sub(time.Unix(int64(b.Boot), 0)).Abs() <= SettledAge
}

type offsetKey struct{}

// WithOffset says of a read of a block at which offset its file has that block. A worker's reads need that.
func WithOffset(ctx context.Context, off int64) context.Context {
	return context.WithValue(ctx, offsetKey{}, off)
}

// OffsetOf returns what [WithOffset] has set, or 0.
func OffsetOf(ctx context.Context) int64 {
	off, _ := ctx.Value(offsetKey{}).(int64)
	return off
}

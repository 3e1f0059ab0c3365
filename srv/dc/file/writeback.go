package file

import (
	"context"
	"time"
)

// Limits of delegations (docs/design/writeback.md).
const (
	// DelegationTTL is how long a node may be silent before its delegation is given to others who want it.
	DelegationTTL = 4 * time.Second
	// MaxWritebackNodes is how many nodes can have a delegation from one group.
	MaxWritebackNodes = 256
	// MaxWorkerDelegations is how many of those one worker can have. All but one are left by daemons that have crashed.
	MaxWorkerDelegations = 4
	// WritebackBatchRows is the number of written rows with which a batch ends.
	WritebackBatchRows = 2048
	// MaxDelegated is how many inodes a node holds at a time, and how many numbers a delegation reserves. A node
	// that reaches it gives them back and starts again.
	MaxDelegated = 65_536
	// MaxDelegatedAhead is how many inodes one request gets without naming them.
	MaxDelegatedAhead = 512
)

// A Writer is the part of a node that buffers writes to open files before they enter the write-back log.
type Writer interface {
	// Publish commits the buffered writes to files with write-back.
	Publish(ctx context.Context) error
	// Claim gets the claims that open files among inos need, for which their delegation has stood in.
	Claim(ctx context.Context, inos []Ino) error
	// Lost tells that changes of these inodes were dropped, so that their versions go back.
	Lost(inos []Ino)
}

// WritebackStats counts a node's write-back since its daemon started.
type WritebackStats struct {
	Changes int64 // answered from memory
	Pending int64 // of those, not committed yet
	Lost    int64 // of those, dropped
	Batches int64
	Recalls int64
	Inodes  int64 // delegated now
}

// WritebackOrigin climbs from ino to the nearest directory that sets write-back on or off. It returns the zero Attr if
// there is none.
func WritebackOrigin(ino Ino, stat func(Ino) (Attr, error)) (Attr, error) {
	return Origin(ino, stat, func(s Settings) bool { return s.Writeback != Inherited })
}

package file

import (
	"context"

	"missingos/srv/dc"
)

// A ChangeOp says what a [Change] is.
type ChangeOp string

// The values of a [ChangeOp].
const (
	ChangeCreate   ChangeOp = "create"
	ChangeRemove   ChangeOp = "remove"
	ChangeRename   ChangeOp = "rename"
	ChangeExchange ChangeOp = "exchange"
	ChangeWrite    ChangeOp = "write"
	ChangeAttrib   ChangeOp = "attrib"
	ChangeDropped  ChangeOp = "dropped" // changes may be missing
)

// A Change is something that has happened below a watched directory. Paths are relative to that, and "." is itself.
type Change struct {
	Op     ChangeOp
	Time   int64 // Unix nanoseconds, by the leader's clock
	Path   string
	From   string // of a rename or an exchange
	Type   uint32 // the type bits of the mode
	Moved  bool   // a create or remove is a rename, whose other end the watcher does not see
	Reason string // why changes were dropped
}

// A Watch follows the changes below a directory. It is not safe for concurrent use.
type Watch interface {
	// Next blocks until there are changes. It returns io.EOF after the removal of the directory.
	Next(ctx context.Context) ([]Change, error)
	Close()
}

// A ResumableWatch can be continued by another process.
type ResumableWatch interface {
	Watch
	// Position is just after the changes that Next has returned.
	Position() WatchPosition
}

// A WatchPosition is where a [Watch] is in each group.
type WatchPosition struct {
	Groups []GroupPosition
	Unsure bool `json:",omitempty"` // the removal of the directory may be among dropped changes
}

// A GroupPosition is a place in the log of a group's leader, and the changes before it that were not yet passed on.
type GroupPosition struct {
	Log, Next uint64
	Silent    bool           `json:",omitempty"`
	Queue     []QueuedChange `json:",omitempty"`
}

// A QueuedChange has the paths of its Change as bytes, since they need not be UTF-8.
type QueuedChange struct {
	Change     Change
	Path, From []byte
}

// Limits of watches.
const (
	MaxWatches      = 1024        // open on one node
	MaxUserWatches  = 128         // of those, by one user other than root
	ChangeLogBytes  = 16 * dc.MiB // of recent changes that a group's leader keeps
	ChangePageBytes = 32 * dc.KiB // of changes in one answer
)

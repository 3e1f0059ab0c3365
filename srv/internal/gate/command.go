package gate

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/replace"
	"missingos/srv/shortlease"
)

// A Command declares what a command touches. The fields are in the order of the steps, and all but Encode are optional.
type Command struct {
	ID dc.RequestID

	Pace func(context.Context)

	// Writes are the values that the command writes for Node. If Skip is set, it is called with the index of each write
	// that would have to wait, and must take that out of the command. A batch thus never waits for one of its parts.
	Writes []Write
	Node   dc.NodeID
	Skip   func(index int)
	// Reads selects the values whose replacements must have ended. It must be quick.
	Reads func(replace.Key) bool

	// Measure adds to the command what other groups hold under its quotas.
	Measure func(context.Context) error
	// Queue waits for locked rows. It holds nothing after an error.
	Queue func(context.Context) (leave func(), err error)
	Check func(context.Context) error

	// These are the leases that must end: revocable ones, those on directories, and those on values.
	Revokes []file.Ino
	Dirs    []shortlease.Key
	Values  []shortlease.Key
	// KeepsDirs tells, from the present state, that the command leaves the leased directories as they are after all.
	KeepsDirs func() bool

	// Encode returns the body of the command. release, which may be nil, ends what it has reserved.
	Encode func(context.Context) (body []byte, release func(), err error)
}

// A Write is one write of a value.
type Write struct {
	Key         replace.Key
	Replacement uint64 // that it is a step of; 0: none
	// Adds says that the result depends on the old value, so the write follows truncations that other nodes announced.
	Adds bool
}

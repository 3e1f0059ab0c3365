package file

import "time"

// A Lease stands for all that a node has leased from one group. No method blocks.
type Lease interface {
	// Valid tells whether it holds now. It is renewed for as long as somebody asks.
	Valid() bool
	// Left is for how long it holds unless it is renewed.
	Left() time.Duration
	// Generation changes when all that was leased has been forgotten, of which the [Keeper] may not be told.
	Generation() uint64
}

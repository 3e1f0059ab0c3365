package lease

import (
	"time"

	"missingos/srv/internal/lease"
)

// The limits of a [Table].
const (
	TTL     = lease.TTL
	MaxHeld = lease.MaxHeld
)

// The table, and the types in its methods.
type (
	Table   = lease.Table
	Conn    = lease.Conn
	Request = lease.Request
	Recall  = lease.Recall
	Stream  = lease.Stream
)

// New makes a table of a replica that has just been opened. ttl 0 means [TTL].
func New(ttl time.Duration) *Table { return lease.New(ttl) }

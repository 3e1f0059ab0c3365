package replica

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/storage"
)

// Cuttable is a [Replica] that can take part in a backup. Those of a node are. See docs/design/backup.md#the-cut.
type Cuttable interface {
	// Pause makes the leader hold back its proposals, for limit at most.
	Pause(ctx context.Context, limit time.Duration) (Pause, error)
	// Hold waits until a marker entry is applied, and keeps the state after it. The caller must release it.
	Hold(ctx context.Context, marker dc.Index) (*storage.Held, error)
	// Trusted returns an error while the replica is being rebuilt. What it holds must not be served then.
	Trusted() error
}

// A Pause is ended by one of its methods, or by its limit.
type Pause interface {
	// Mark commits a marker entry before the proposals that were held back, and keeps the state after it. It fails
	// unless the pause has lasted until the call and the replica has led throughout.
	Mark(ctx context.Context) (*storage.Held, error)
	Resume()
}

package valuefile

import (
	"context"
	"sync/atomic"
)

// A Creator is the thread whose open(2) is creating a file. The kernel asks for the file's attributes before that call
// returns, so the answer to the creation is recent enough for it. The zero value is no thread.
type Creator struct{ thread atomic.Uint32 }

// Set notes the caller of ctx.
func (c *Creator) Set(ctx context.Context) { c.thread.Store(callerOf(ctx)) }

// Take reports whether this is the creator's first request since.
func (c *Creator) Take(ctx context.Context) bool {
	caller := callerOf(ctx)
	return caller != 0 && c.thread.CompareAndSwap(caller, 0)
}

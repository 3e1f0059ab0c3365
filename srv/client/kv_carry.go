package client

import (
	"context"

	"missingos/srv/dc"
	"missingos/storage/command"
)

// carrier returns the route for a command between groups. A request that waits for a locked row keeps the window of
// request ids from advancing, so the commands that lead to the row's release must not need that window.
func (k *KV) carrier(g dc.GroupID, c *command.KVCommand) func(context.Context, dc.GroupID, Call) error {
	switch {
	case c.GetFinish() != nil, c.GetResolve() != nil: // they may be repeated
		return k.c.Query
	case c.GetPrepare() == nil:
		return k.c.Mutate
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	p := preparer{g, c.GetPrepare().Repeats()}
	if k.preparers[p] == nil {
		k.preparers[p] = New(k.c.cfg)
		k.preparers[p].routes = k.c.routes
	}
	return k.preparers[p].Mutate
}

// A preparer names the prepares that share a window of requests. One can wait for those to higher groups, and for a
// repeated one.
type preparer struct {
	group   dc.GroupID
	repeats bool
}

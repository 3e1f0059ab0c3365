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
	if k.preparers[g] == nil { // one for each group, since a prepare can wait for those to higher groups
		k.preparers[g] = New(k.c.cfg)
		k.preparers[g].routes = k.c.routes
	}
	return k.preparers[g].Mutate
}

package background

import (
	"context"
	"sync"

	"missingos/srv/dc"
)

// A Group runs work that outlasts the request which has caused it.
type Group struct {
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup
	closing sync.RWMutex // keeps additions to running apart from the wait for it
}

// New makes a Group that acts as the daemon of a node.
func New(node dc.NodeID) *Group {
	g := &Group{}
	g.ctx, g.stop = context.WithCancel(dc.WithPrincipal(context.Background(), dc.System(node)))
	return g
}

// Go runs do for dc.OpTimeout at most, and until Close. After that, do gets a ctx that has ended.
func (g *Group) Go(do func(context.Context)) {
	g.closing.RLock()
	defer g.closing.RUnlock()
	if g.ctx.Err() != nil { // claims are recalled and reclaimed until the client closes, which is later
		go do(g.ctx)
		return
	}
	g.running.Go(func() {
		ctx, cancel := context.WithTimeout(g.ctx, dc.OpTimeout)
		defer cancel()
		do(ctx)
	})
}

// Close cancels the work, and waits for it.
func (g *Group) Close() {
	g.closing.Lock()
	g.stop()
	g.closing.Unlock()
	g.running.Wait()
}

package job

import (
	"context"
	"slices"
	"sync"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

// A purgeGuard orders the expiry of a job and the submissions that name it in `after`. Either the job is kept, or the
// submission is refused because the job is gone. The state machine cannot decide that, since the output goes first.
type purgeGuard struct {
	mu      sync.Mutex
	named   map[string]int // by how many submissions that are under way
	purging string
	purged  chan struct{} // closed when that purge has ended; nil while there is none
}

// hold waits for a purge of one of the jobs, and then keeps them from expiring until release is called.
func (g *purgeGuard) hold(ctx context.Context, after []*work.Dependency) (release func(), err error) {
	for {
		purged := g.tryHold(after)
		if purged == nil {
			return func() { g.release(after) }, nil
		}
		select {
		case <-purged:
		case <-ctx.Done():
			return nil, dc.Errorf(dc.Unavailable, "job.submit", "", "after: a job is being removed: %w", ctx.Err())
		}
	}
}

// tryHold returns the purge to wait for, or nil if it holds the jobs.
func (g *purgeGuard) tryHold(after []*work.Dependency) <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.purged != nil && slices.ContainsFunc(after, func(d *work.Dependency) bool { return d.Name == g.purging }) {
		return g.purged
	}
	if g.named == nil {
		g.named = map[string]int{}
	}
	for _, d := range after {
		g.named[d.Name]++
	}
	return nil
}

func (g *purgeGuard) release(after []*work.Dependency) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, d := range after {
		g.named[d.Name]--
		if g.named[d.Name] == 0 {
			delete(g.named, d.Name)
		}
	}
}

// beginPurge returns false if a submission holds the job. Otherwise endPurge must follow. There is one purge at a time.
func (g *purgeGuard) beginPurge(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.named[name] > 0 {
		return false
	}
	g.purging, g.purged = name, make(chan struct{})
	return true
}

func (g *purgeGuard) endPurge() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.purged)
	g.purging, g.purged = "", nil
}

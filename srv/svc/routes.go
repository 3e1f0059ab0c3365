package svc

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"missingos/srv/dcpb"
)

// WatchRoutes calls tell with the services that have routes, the oldest job first, once they are known and after each
// change. It is silent while there is no leader, and returns when ctx ends.
func WatchRoutes(ctx context.Context, cluster Cluster, tell func([]*dcpb.SvcService)) {
	c := NewCache(cluster, true)
	c.onlyRouted = true
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { c.Run(ctx) })
	var last []*dcpb.SvcService
	for told := false; ; {
		c.mu.Lock()
		now, complete, changed := slices.Collect(maps.Values(c.services)), c.complete, c.changed
		c.mu.Unlock()
		slices.SortFunc(now, func(a, b *dcpb.SvcService) int { return cmp.Compare(a.Job, b.Job) })
		if complete && (!told || !slices.Equal(now, last)) {
			tell(now)
			last, told = now, true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

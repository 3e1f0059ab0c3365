package svc

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
)

const (
	// leaderTimeout is how long a read waits for the leader if the node's copy could answer it.
	leaderTimeout = 2 * time.Second
	// askAgainAfter spares the several reads of one open and read that wait.
	askAgainAfter = time.Second
)

// KeptEndpoints answers for /dc/svc. It asks the leader, and without one gives the tasks with disconnected: keep that
// the node's copy has. The other tasks end with their leases.
type KeptEndpoints struct {
	Cache  *Cache
	Leader func(ctx context.Context, name string) ([]*work.Endpoint, error)

	failed atomic.Pointer[time.Time] // when the leader last gave no answer
}

// Endpoints lists the ready tasks of NAME or NAME:PORT.
func (k *KeptEndpoints) Endpoints(ctx context.Context, name string) ([]*work.Endpoint, error) {
	service, port, _ := strings.Cut(name, ":")
	copied := k.Cache.kept(service, port)
	if len(copied) > 0 {
		k.Cache.noteLookup(service)
		if at := k.failed.Load(); at != nil && time.Since(*at) < askAgainAfter {
			return copied, nil
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, leaderTimeout)
		defer cancel()
	}
	endpoints, err := k.Leader(ctx, name)
	if len(copied) > 0 && (errors.Is(err, dc.Unavailable) || err != nil && ctx.Err() == context.DeadlineExceeded) {
		k.failed.Store(new(time.Now()))
		return copied, nil
	}
	if slices.ContainsFunc(endpoints, (*work.Endpoint).GetKeep) {
		k.Cache.noteLookup(service)
	}
	return endpoints, err
}

// kept returns the endpoints of a port, or of the first for "", whose tasks outlive their leases.
func (c *Cache) kept(service, port string) (endpoints []*work.Endpoint) {
	s, _ := c.get(service)
	if port == "" && len(s.GetPorts()) > 0 {
		port = s.Ports[0]
	}
	for _, e := range s.GetEndpoints() {
		if e.Keep && e.PortName == port {
			if e.Published != "" {
				e = &work.Endpoint{Address: e.Published, Task: e.Task, Node: e.Node, Keep: true}
			}
			endpoints = append(endpoints, e)
		}
	}
	return endpoints
}

func (c *Cache) noteLookup(name string) { c.want(name, func(i *interest) { i.lookedUp = time.Now() }) }

// Follow keeps a copy of a service until stop is called.
func (c *Cache) Follow(name string) (stop func()) {
	c.want(name, func(i *interest) { i.subscribers++ })
	return func() { c.want(name, func(i *interest) { i.subscribers-- }) }
}

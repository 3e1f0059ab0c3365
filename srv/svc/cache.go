package svc

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
)

// forgetAfter is how long a cache follows a name after its last lookup.
const forgetAfter = 10 * time.Minute

// Cluster calls the leader of a group. *client.Client has it.
type Cluster interface {
	Group(name string) (dc.GroupID, error)
	Query(context.Context, dc.GroupID, client.Call) error
	Stream(context.Context, dc.GroupID, client.Call) error
}

// A Cache is a node's copy of the services that it needs. It keeps the last state while the leader cannot be reached.
// The services that it returns are shared and must not be changed.
type Cache struct {
	cluster    Cluster
	all        bool
	onlyRouted bool          // with all: it keeps only the services that have routes
	reopen     chan struct{} // has a token when the stream lacks a wanted name

	mu       sync.Mutex
	services map[string]*dcpb.SvcService // with all, only those that exist
	complete bool                        // with all: the first state has arrived
	wanted   map[string]*interest
	changed  chan struct{} // closed and replaced at each change
}

type interest struct {
	subscribers int
	lookedUp    time.Time
}

// NewCache makes a cache that follows all services, or only those that it is asked for. Run fills it.
func NewCache(cluster Cluster, all bool) *Cache {
	return &Cache{
		cluster: cluster, all: all, reopen: make(chan struct{}, 1),
		services: map[string]*dcpb.SvcService{}, wanted: map[string]*interest{}, changed: make(chan struct{}),
	}
}

// Lookup returns a service, which has Gone set if it does not exist. It waits only if the name is not known yet.
func (c *Cache) Lookup(ctx context.Context, name string) (*dcpb.SvcService, error) {
	c.noteLookup(name)
	for {
		s, changed := c.get(name)
		if s != nil {
			return s, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, dc.Errorf(dc.Unavailable, "svc", name, "the leader of the jobs group has not answered")
		}
	}
}

// Subscribe calls f with the service as soon as it is known, and after each change. It returns when ctx ends.
func (c *Cache) Subscribe(ctx context.Context, name string, f func(*dcpb.SvcService)) {
	defer c.Follow(name)()
	for last := (*dcpb.SvcService)(nil); ; {
		s, changed := c.get(name)
		if s != nil && s != last && !(s.Gone && last.GetGone()) {
			f(s)
			last = s
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

func (c *Cache) get(name string) (*dcpb.SvcService, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.services[name]
	if s == nil && c.complete {
		s = &dcpb.SvcService{Name: name, Gone: true}
	}
	return s, c.changed
}

func (c *Cache) want(name string, change func(*interest)) {
	if c.all {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.wanted[name] == nil {
		if len(c.wanted) >= MaxLookedUp {
			c.evictLocked()
		}
		c.wanted[name] = &interest{}
		chans.Wake(c.reopen)
	}
	change(c.wanted[name])
}

// evictLocked forgets the name without subscribers whose last lookup is the oldest.
func (c *Cache) evictLocked() {
	oldest := ""
	for name, i := range c.wanted {
		if i.subscribers == 0 && (oldest == "" || i.lookedUp.Before(c.wanted[oldest].lookedUp)) {
			oldest = name
		}
	}
	delete(c.wanted, oldest)
	delete(c.services, oldest)
}

// Run follows the leader until ctx ends. It keeps no stream open while no name is wanted.
func (c *Cache) Run(ctx context.Context) {
	for ctx.Err() == nil {
		streamCtx, stop := context.WithCancel(ctx)
		var following sync.WaitGroup
		var idle <-chan time.Time
		if names := c.names(); c.all || len(names) > 0 {
			following.Go(func() {
				for c.follow(streamCtx, names); retry.Sleep(streamCtx, retryPause); {
					c.follow(streamCtx, names)
				}
			})
			if !c.all {
				idle = time.After(forgetAfter)
			}
		}
		// A stream gets a moment to deliver, so that lookups of ever new names cannot keep it from doing so.
		retry.Sleep(ctx, 20*time.Millisecond)
		select {
		case <-c.reopen:
		case <-idle:
		case <-ctx.Done():
		}
		stop()
		following.Wait()
	}
}

// names forgets the names that are no longer wanted, and returns the others.
func (c *Cache) names() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	select {
	case <-c.reopen:
	default:
	}
	for name, i := range c.wanted {
		if i.subscribers == 0 && time.Since(i.lookedUp) > forgetAfter {
			delete(c.wanted, name)
			delete(c.services, name)
		}
	}
	return slices.Collect(maps.Keys(c.wanted))
}

// follow takes in one stream. Its error is dropped: the cache keeps what it has, and the caller tries again.
func (c *Cache) follow(ctx context.Context, names []string) {
	g, err := c.cluster.Group(dc.KindJobs)
	if err != nil {
		return
	}
	_ = c.cluster.Stream(ctx, g, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stream, err := dcpb.NewSvcClient(cc).Watch(ctx, &dcpb.SvcWatchRequest{Header: h, Names: names})
		if err != nil {
			return err
		}
		seen := map[string]bool{} // until the first state is complete
		for {
			reply, err := stream.Recv()
			if err != nil {
				return err
			}
			if c.store(reply, seen); reply.Complete {
				seen = nil
			}
		}
	})
}

func (c *Cache) store(reply *dcpb.SvcWatchReply, seen map[string]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range reply.Services {
		if seen != nil {
			seen[s.Name] = true
		}
		switch {
		case c.all && s.Gone, c.onlyRouted && len(s.Routes) == 0:
			delete(c.services, s.Name)
		case (c.all || c.wanted[s.Name] != nil) && !proto.Equal(s, c.services[s.Name]):
			c.services[s.Name] = s
		}
	}
	if reply.Complete && c.all {
		c.complete = true
		maps.DeleteFunc(c.services, func(name string, _ *dcpb.SvcService) bool { return !seen[name] })
	}
	close(c.changed)
	c.changed = make(chan struct{})
}

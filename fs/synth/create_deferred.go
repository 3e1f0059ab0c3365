package synth

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// A creation is a CREATE that was answered before its commit (docs/design/synthetic.md#creating-rows). The kernel then
// releases the directory's lock and sends a GETATTR, whose error is that of the open. That request commits the
// creation, unless another needs the outcome first.
//
// The node id is a new one, which no lookup returns and no other daemon learns unless the commit has succeeded. So no
// request about it can succeed otherwise, whichever thread sends it and whichever daemon answers.
type creation struct {
	in           fuse.CreateIn
	name         string
	dirName      string // the last name in the directory's path
	node, handle uint64
	entry        *entry

	begun  atomic.Bool
	done   chan struct{} // closed when status is set
	status fuse.Status
}

// addCreation returns nil if the kernel still knows an earlier file with that key, whose inode the new one must share.
func (s *Server) addCreation(in *fuse.CreateIn, name, key string, at place) *creation {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, known := s.byKey[key]; known {
		return nil
	}
	s.lastNode++
	s.lastHandle++
	c := &creation{in: *in, name: name, node: s.lastNode | IDBit, handle: s.lastHandle, done: make(chan struct{})}
	c.dirName = at.route.parent.name
	c.entry = &entry{key: key, place: at, lookups: 1, creation: c}
	s.nodes[c.node], s.creations[c.handle] = c.entry, c
	s.newNodes++
	return c
}

// commit acts as the creator, and repeats all checks: a task's lease or a login may have ended since the CREATE.
func (s *Server) commit(cancel <-chan struct{}, c *creation) {
	st := fuse.EIO // after a panic
	defer func() { s.endCreation(c, st) }()
	st = s.create(cancel, &c.in, c.name, func(f createdFile) {
		e := c.entry
		o := newOpen(f.handle, f.by, c.node, e.key, &c.in.InHeader, c.in.Flags)
		o.number, o.deferred = c.handle, true
		o.user = s.addUser(c.node, &c.in.InHeader, c.in.Flags, false)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.handles[o.number] = o
		s.completers.add(o.number, o)
		s.held.add(o)
		e.node, e.creation = f.Node, nil
		if _, known := s.byKey[e.key]; !known && s.nodes[c.node] == e {
			s.byKey[e.key], e.shared = c.node, true
		}
	})
}

func (s *Server) endCreation(c *creation, st fuse.Status) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.creations, c.handle)
	c.status = st
	close(c.done)
}

// outcome returns the status of the creation of a node, for the request h; OK if that was not deferred.
func (s *Server) outcome(cancel <-chan struct{}, h *fuse.InHeader, id uint64) fuse.Status {
	var c *creation
	s.mu.Lock()
	if e := s.nodes[id]; e != nil {
		c = e.creation
	}
	s.mu.Unlock()
	if c == nil {
		return fuse.OK
	}
	if h.Pid == c.in.Pid && !c.begun.Swap(true) {
		s.commit(cancel, c)
		return c.status
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	if err := s.await(ctx, c); err != nil {
		return s.door.Status(ctx, err)
	}
	return c.status
}

// awaitCreations is for a request that the directory's lock would have kept waiting for those that match.
func (s *Server) awaitCreations(ctx context.Context, match func(*creation) bool) error {
	var found []*creation
	s.mu.Lock()
	for _, c := range s.creations {
		if match(c) {
			found = append(found, c)
		}
	}
	s.mu.Unlock()
	return s.await(ctx, found...)
}

// await begins the commits itself, since a connection that is being drained does not read the creator's GETATTR. They
// have their own goroutines, so that a signal to this caller does not fail another's open.
func (s *Server) await(ctx context.Context, creations ...*creation) error {
	for _, c := range creations {
		if !c.begun.Swap(true) {
			go s.commit(nil, c)
		}
	}
	for _, c := range creations {
		select {
		case <-c.done:
		case <-ctx.Done():
			return dc.Errorf(dc.KindOf(ctx.Err()), "create", c.name, "the outcome is unknown: %w", ctx.Err())
		}
	}
	return nil
}

// abandon makes sure that a creation is not begun any more, or waits for its end.
func (s *Server) abandon(c *creation) {
	if !c.begun.Swap(true) {
		s.endCreation(c, fuse.Status(Errno(dc.Stale)))
	}
	<-c.done
}

// abandonCreation precedes the release of a handle. Its creator may have been killed before the GETATTR.
func (s *Server) abandonCreation(handle uint64) {
	s.mu.Lock()
	c := s.creations[handle]
	s.mu.Unlock()
	if c != nil {
		s.abandon(c)
	}
}

// abandonCreations forgets the files that were not committed. The next daemon answers ESTALE for them, upon which the
// kernel repeats the open.
func (s *Server) abandonCreations() {
	s.mu.Lock()
	all := slices.Collect(maps.Values(s.creations))
	s.mu.Unlock()
	for _, c := range all {
		s.abandon(c)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.nodes, func(_ uint64, e *entry) bool { return e.creation != nil })
}

// retireIDLocked lets the next lookup give a file its usual [nodeID], if only its creator has used the other one.
func (s *Server) retireIDLocked(id uint64) {
	if e := s.nodes[id]; e != nil && e.shared && e.lookups == 1 {
		delete(s.byKey, e.key)
		e.shared = false
	}
}

package meta

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
)

const (
	// watchQueue is how many batches of changes a watcher may be behind; one that is further behind starts over.
	watchQueue = 256
	// After a change, a stream pauses for pausePerWatcher times the number of streams, up to maxWatchPause, and then
	// sends what has gathered as one message. The messages of a replica thus do not grow with changes times nodes.
	pausePerWatcher = 250 * time.Microsecond
	maxWatchPause   = time.Second
)

// A hub holds the records of this node's replica in memory, and hands their changes to watchers. Its publish runs on
// the apply path and never blocks.
type hub struct {
	beginning sync.Mutex // makes streams that begin together share one read of the rows; taken before mu

	mu       sync.Mutex
	watchers map[*watcher]struct{}
	cache    recordCache
	restarts int
}

type watcher struct {
	changes chan *dcpb.MetaMap // closed when the watcher must start over
}

func newHub() *hub { return &hub{watchers: map[*watcher]struct{}{}} }

func (h *hub) publish(events []any) {
	if len(events) == 0 {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	m := &dcpb.MetaMap{}
	for _, ev := range events {
		switch rec := ev.(type) {
		case storage.Restored:
			h.restartLocked()
			return
		case *command.MetaNode:
			h.cache.putNode(rec)
			m.Nodes = append(m.Nodes, mapNode(rec))
			m.Version = max(m.Version, rec.Record)
		case *command.MetaGroup:
			h.cache.putGroup(rec)
			m.Groups = append(m.Groups, mapGroup(rec))
			m.Version = max(m.Version, rec.Version)
		}
	}
	if m.Version == 0 { // users, logins and secrets are not in the map
		return
	}
	for w := range h.watchers {
		select {
		case w.changes <- m:
		default:
			h.dropLocked(w)
		}
	}
}

// restart makes every watcher start over: the whole state has been replaced.
func (h *hub) restart() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.restartLocked()
}

func (h *hub) restartLocked() {
	h.cache = recordCache{}
	h.restarts++
	for w := range h.watchers {
		h.dropLocked(w)
	}
}

func (h *hub) dropLocked(w *watcher) {
	close(w.changes)
	delete(h.watchers, w)
}

func (h *hub) join() *watcher {
	w := &watcher{changes: make(chan *dcpb.MetaMap, watchQueue)}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.watchers[w] = struct{}{}
	return w
}

func (h *hub) leave(w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.watchers, w)
}

// pause is how long a stream waits after it has sent a change.
func (h *hub) pause() time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return min(time.Duration(len(h.watchers))*pausePerWatcher, maxWatchPause)
}

// Watch sends the map, or what is newer than the caller's, and then its changes. It may be served by a replica that is
// behind; versions never go back in one stream. A node without a replica says what it knows, and that it is the wrong
// one to ask.
func (s *Service) Watch(req *dcpb.MetaWatchRequest, out grpc.ServerStreamingServer[dcpb.MetaWatchReply]) error {
	if rpc.Principal(req.Header).UID != 0 {
		return dc.Errorf(dc.Denied, "watch map", "", "only daemons may do this")
	}
	stream := &mapStream{hub: s.hub, send: out.Send, version: req.KnownVersion, resumes: req.KnownVersion != 0}
	for {
		r, ok := s.cfg.Local()
		if !ok {
			if s.cfg.Known != nil {
				if m := s.cfg.Known(); !stream.resumes || m.Version > stream.version {
					if err := out.Send(&dcpb.MetaWatchReply{Reset_: true, Map: m}); err != nil {
						return err
					}
				}
			}
			return dc.Errorf(dc.NotLeader, "watch map", "", "this node holds no replica of the meta group")
		}
		w := s.hub.join() // before the read: a change is in the map, or comes after it, or both
		s.hub.beginning.Lock()
		rec, err := s.hub.read(r.Local)
		s.hub.beginning.Unlock()
		if err == nil {
			err = stream.begin(rec)
		}
		if err == nil {
			err = stream.follow(out.Context(), w)
		}
		s.hub.leave(w)
		if err != nil {
			return err
		}
	}
}

// A mapStream is the state of one call of Watch.
type mapStream struct {
	hub     *hub
	send    func(*dcpb.MetaWatchReply) error
	version uint64 // of the caller's map
	resumes bool   // the caller can go on from its version, and checks the result by the digest
}

func (s *mapStream) begin(rec *records) error {
	known := s.version
	s.version = rec.version
	switch {
	case !s.resumes:
		return s.send(&dcpb.MetaWatchReply{Reset_: true, Map: rec.wholeMap()})
	case rec.version < known:
		return dc.Errorf(dc.Stale, "watch map", "", "this replica of the meta group is behind the caller's map")
	}
	return s.send(&dcpb.MetaWatchReply{Map: rec.newerThan(known), Digest: new(rec.digest)})
}

// follow sends changes. It returns nil when the stream must begin again.
func (s *mapStream) follow(ctx context.Context, w *watcher) error {
	for {
		select {
		case change, ok := <-w.changes:
			if !ok {
				return nil
			}
			batch := &dcpb.MetaMap{}
			s.gather(batch, change)
			for range len(w.changes) {
				s.gather(batch, <-w.changes)
			}
			if batch.Version == 0 {
				continue
			}
			if err := s.send(&dcpb.MetaWatchReply{Map: batch}); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		if !retry.Sleep(ctx, s.hub.pause()) {
			return ctx.Err()
		}
	}
}

// gather adds a change to a batch, unless the caller has it. Of two records of one node or group, the later counts.
func (s *mapStream) gather(batch, change *dcpb.MetaMap) {
	if change.Version > s.version {
		s.version, batch.Version = change.Version, change.Version
		batch.Nodes, batch.Groups = append(batch.Nodes, change.Nodes...), append(batch.Groups, change.Groups...)
	}
}

func mapNode(n *command.MetaNode) *dcpb.MetaMapNode {
	return &dcpb.MetaMapNode{
		Id: n.Id, Name: n.Name, Address: n.Address, Removed: n.State == command.MetaNode_STATE_REMOVED, Drain: n.Drain,
		Labels: n.Labels, Version: n.Version, JoinedMs: n.JoinedMs, KeyHash: n.KeyHash, Worker: n.Worker,
	}
}

func mapGroup(g *command.MetaGroup) *dcpb.MetaMapGroup {
	return &dcpb.MetaMapGroup{
		Id: g.Id, Name: g.Name, Kind: g.Kind, Nodes: g.Nodes, Bootstrap: g.Bootstrap, Want: g.Want, Version: g.Version,
		Format: g.Format, Restoring: g.Restoring, FormerMembers: g.FormerMembers, Addresses: g.Addresses,
	}
}

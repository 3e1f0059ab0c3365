package node

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
	"missingos/srv/recovery/recoverypb"
)

const mapFile = "map"

func saveMap(dir string, m *dcpb.MetaMap) error {
	b, err := marshalSummed(m)
	if err != nil {
		return dc.Wrap(err, "save map", dir)
	}
	return pki.WriteFile(filepath.Join(dir, mapFile), b)
}

func loadMap(dir string) (*dcpb.MetaMap, error) {
	m := &dcpb.MetaMap{}
	b, err := os.ReadFile(filepath.Join(dir, mapFile))
	if errors.Is(err, fs.ErrNotExist) {
		return m, nil
	}
	if err == nil {
		err = unmarshalSummed(b, m)
	}
	if err != nil {
		return nil, dc.Errorf(dc.Corrupt, "load map", filepath.Join(dir, mapFile),
			"%w: replace it with the file of that name from another node of this cluster", err)
	}
	return m, nil
}

// A directory is what this node knows of the cluster. Records in it are never changed, only replaced.
type directory struct {
	self dc.NodeID
	dir  string
	log  *slog.Logger

	oldest atomic.Pointer[release] // of nodes; stored under mu
	urgent chan struct{}           // holds one token when the map should be saved without delay

	format      atomic.Pointer[dc.Version]        // see finalizedTo; it never goes back
	onFinalized func(dc.Version)                  // optional: records the format version of a map, and sets format
	recovery    atomic.Pointer[recoverypb.Record] // nil unless this node has survived a recovery

	mu        sync.Mutex
	version   uint64
	nodes     map[dc.NodeID]*dcpb.MetaMapNode
	heard     map[dc.NodeID]string // addresses that nodes gave themselves, where the map has another
	contacts  []dc.NodeID          // the nodes that answered the last search
	groups    map[dc.GroupID]*dcpb.MetaMapGroup
	down      []uint64      // nodes that meta's leader has not heard of lately, sorted
	taking    []dc.NodeID   // what takers gives; nil after a change
	whole     *dcpb.MetaMap // what snapshot gives; nil after a change
	mismatch  bool          // the map's digest was not the cluster's, so the next stream must send all of it
	changed   chan struct{} // closed and replaced at every change
	confirmed time.Time     // when meta's leader last said that version is current
	behind    time.Time     // since when its answers name a newer version; zero if not
	awaited   uint64        // the version that it named then
	resync    context.CancelFunc
}

var _ client.Directory = (*directory)(nil)

func newDirectory(self dc.NodeID, dir string, m *dcpb.MetaMap, log *slog.Logger) *directory {
	d := &directory{
		self: self, dir: dir, log: log, urgent: make(chan struct{}, 1),
		nodes: map[dc.NodeID]*dcpb.MetaMapNode{}, heard: map[dc.NodeID]string{}, groups: map[dc.GroupID]*dcpb.MetaMapGroup{}, changed: make(chan struct{}),
	}
	d.mergeLocked(m)
	return d
}

// mergeLocked takes the records of m.
func (d *directory) mergeLocked(m *dcpb.MetaMap) {
	oldest, search := d.oldest.Load(), len(d.nodes) == 0
	for _, n := range m.Nodes {
		id := dc.NodeID(n.Id)
		search = search || changesOldest(oldest, d.nodes[id], n)
		if n.Removed || d.heard[id] == n.Address {
			delete(d.heard, id)
		}
		d.nodes[id] = n
	}
	if search && len(m.Nodes) > 0 {
		d.oldest.Store(oldestOf(d.nodes))
	}
	for _, g := range m.Groups {
		d.groups[dc.GroupID(g.Id)] = g
	}
	d.version, d.whole, d.taking = max(d.version, m.Version), nil, nil
}

// changesOldest tells whether a node's new record may change which version is the oldest; was is nil for a new node.
func changesOldest(oldest *release, was, now *dcpb.MetaMapNode) bool {
	if oldest != nil && was.GetName() == oldest.name {
		return true
	}
	v, ok := dc.ParseVersion(now.Version)
	return ok && (oldest == nil || v.Before(oldest.version))
}

// Group finds a group by name.
func (d *directory) Group(name string) (dc.GroupID, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, g := range d.groups {
		if g.Name == name {
			return id, nil
		}
	}
	if len(d.groups) <= 1 {
		return 0, dc.Errorf(dc.Unavailable, "find group", name, "this node does not know the cluster's groups yet")
	}
	return 0, dc.Errorf(dc.NotFound, "find group", name, "there is no such group")
}

// Replicas gives the nodes that should hold g.
func (d *directory) Replicas(g dc.GroupID) []dc.NodeID {
	rec, ok := d.group(g)
	if !ok {
		return nil
	}
	return desiredNodes(rec)
}

func desiredNodes(g *dcpb.MetaMapGroup) []dc.NodeID {
	return dc.ConvertIDs[dc.NodeID](g.Nodes)
}

func (d *directory) group(g dc.GroupID) (*dcpb.MetaMapGroup, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	rec, ok := d.groups[g]
	return rec, ok
}

// wanted lists the groups that this node should hold a replica of.
func (d *directory) wanted() []*dcpb.MetaMapGroup {
	d.mu.Lock()
	defer d.mu.Unlock()
	var all []*dcpb.MetaMapGroup
	for _, g := range d.groups {
		if slices.Contains(g.Nodes, uint64(d.self)) {
			all = append(all, g)
		}
	}
	return all
}

func (d *directory) node(n dc.NodeID) (*dcpb.MetaMapNode, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	rec, ok := d.nodes[n]
	return rec, ok
}

// isWorker tells whether the map has n as a worker.
func (d *directory) isWorker(n dc.NodeID) bool {
	rec, _ := d.node(n)
	return rec.GetWorker()
}

// hearFrom is hear for the peer of a connection. A worker counts only once it is in the map, because the nodes that are
// known in no other way are asked for the map.
func (d *directory) hearFrom(n dc.NodeID, worker bool, address string) {
	if !worker || d.isWorker(n) {
		d.hear(n, address)
	}
}

// hear notes where a node itself says that it listens. That goes before the map until the two agree: a node that comes
// back elsewhere must be found to elect the leader of meta that will record it, and a map may be catching up.
func (d *directory) hear(n dc.NodeID, address string) {
	if address == "" || len(address) > dc.MaxNameBytes {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if rec := d.nodes[n]; rec.GetAddress() == address || rec.GetRemoved() {
		delete(d.heard, n)
	} else if d.heard[n] != address {
		d.heard[n] = address
		d.log.Info("a node was seen at an address that differs from the cluster map",
			"peer", n.String(), "address", address)
	}
}

// address is where n listens, as far as is known.
func (d *directory) address(n dc.NodeID) (string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	rec, ok := d.nodes[n]
	switch {
	case d.removedLocked(n):
		return "", dc.Errorf(dc.Unavailable, "connect", n.String(), "it has been removed from the cluster")
	case d.heard[n] != "":
		return d.heard[n], nil
	case !ok:
		return "", dc.Errorf(dc.Unavailable, "connect", n.String(), "this node does not know it yet")
	}
	return rec.Address, nil
}

// removed tells whether n is known to have been removed.
func (d *directory) removed(n dc.NodeID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.removedLocked(n)
}

// snapshot gives the whole map, by id. It is shared, and must not be changed.
func (d *directory) snapshot() *dcpb.MetaMap {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.whole != nil {
		return d.whole
	}
	m := &dcpb.MetaMap{Version: d.version}
	d.whole = m
	for _, n := range d.nodes {
		m.Nodes = append(m.Nodes, n)
	}
	for _, g := range d.groups {
		m.Groups = append(m.Groups, g)
	}
	slices.SortFunc(m.Nodes, func(a, b *dcpb.MetaMapNode) int { return int(int64(a.Id) - int64(b.Id)) })
	slices.SortFunc(m.Groups, func(a, b *dcpb.MetaMapGroup) int { return int(int64(a.Id) - int64(b.Id)) })
	return m
}

// changes gives a channel that is closed at the next change.
func (d *directory) changes() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.changed
}

// fresh tells whether meta's leader has lately said that this map is current.
func (d *directory) fresh(within time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return time.Since(d.confirmed) < within
}

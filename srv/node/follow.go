package node

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// apply takes what a stream says; false if the stream is behind what is known already, or the result is not its map.
func (d *directory) apply(reply *dcpb.MetaWatchReply) bool {
	if v := formatOfMap(reply.Map); d.onFinalized != nil && d.finalizedTo().Before(v) {
		d.onFinalized(v) // first, so that the gate is open for whoever sees this map
	}
	d.mu.Lock()
	if reply.Reset_ {
		if reply.Map.Version < d.version {
			d.mu.Unlock()
			return false
		}
		d.nodes = map[dc.NodeID]*dcpb.MetaMapNode{}
		clear(d.groups)
	}
	if reply.Reset_ || reply.Map.Version > d.version {
		if reply.Reset_ || d.neededAtStartLocked(reply.Map) {
			chans.Wake(d.urgent)
		}
		d.mergeLocked(reply.Map)
		close(d.changed)
		d.changed = make(chan struct{})
	}
	d.mu.Unlock()
	mismatch := reply.Digest != nil && *reply.Digest != d.snapshot().Digest()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mismatch = mismatch
	return !mismatch
}

// neededAtStartLocked tells whether changes concern this node's replicas or the way to the meta group.
func (d *directory) neededAtStartLocked(changes *dcpb.MetaMap) bool {
	holders := d.groups[dc.MetaGroup].GetNodes()
	holdsMeta := func(n *dcpb.MetaMapNode) bool { return slices.Contains(holders, n.Id) }
	return slices.ContainsFunc(changes.Nodes, holdsMeta) ||
		slices.ContainsFunc(changes.Groups, func(g *dcpb.MetaMapGroup) bool {
			id, self := dc.GroupID(g.Id), uint64(d.self)
			return id == dc.MetaGroup || slices.Contains(g.Nodes, self) || slices.Contains(d.groups[id].GetNodes(), self)
		})
}

// savePausePerNode times the number of nodes is the pause after the map has been saved: a minute with 20,000 nodes.
// The bytes that a node writes each second thus do not grow with the cluster.
const savePausePerNode = 3 * time.Millisecond

// keepSaved writes the map to disk after changes, and once more when ctx ends; changes is that of the saved map.
func (d *directory) keepSaved(ctx context.Context, changes <-chan struct{}) {
	for {
		select {
		case <-changes:
		case <-ctx.Done():
			select {
			case <-changes:
			default:
				return
			}
		}
		changes = d.changes()
		m := d.snapshot()
		err := saveMap(d.dir, m)
		unattended.LocalState.Report(ctx, d.log, "save the cluster map", err)
		if err != nil {
			d.log.Warn("cannot save the cluster map", "err", err)
		}
		select {
		case <-time.After(time.Duration(len(m.Nodes)) * savePausePerNode):
		case <-d.urgent:
		case <-ctx.Done():
		}
	}
}

// resyncAfter is how long the map may be known to be behind before the stream is taken for broken.
const resyncAfter = 2 * time.Second

// confirm compares the map with the version that meta's leader names; zero if it has not looked yet.
func (d *directory) confirm(version uint64) {
	if version == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	if d.version >= version {
		d.confirmed, d.behind = now, time.Time{}
		return
	}
	if !d.behind.IsZero() && d.version >= d.awaited {
		// A map that changes all the time is never current, but this one has all that the leader had a moment ago.
		d.confirmed, d.behind = d.behind, time.Time{}
	}
	if d.behind.IsZero() {
		d.behind, d.awaited = now, version
	}
	if now.Sub(d.behind) > resyncAfter && d.resync != nil {
		d.behind, d.awaited = now, version
		d.resync()
	}
}

// lagging tells whether the map lacks a version that meta's leader has named. A stream that ends then may have been
// open for long without working, such as one from a replica that has been replaced.
func (d *directory) lagging() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.version < d.awaited
}

const (
	watchRetry    = 100 * time.Millisecond
	maxWatchRetry = 2 * time.Second
)

// follow keeps the map fresh until ctx ends.
func (d *directory) follow(ctx context.Context, nodes client.Nodes) {
	var saving sync.WaitGroup
	defer saving.Wait()
	ended, end := context.WithCancel(context.WithoutCancel(ctx)) // after the last change
	defer end()
	changes := d.changes()
	saving.Go(func() { d.keepSaved(ended, changes) })
	backoff := retry.Backoff{First: watchRetry, Max: maxWatchRetry, Jitter: retry.Around}
	for ctx.Err() == nil {
		for _, n := range d.sources() {
			stream, cancel := context.WithCancel(ctx)
			d.mu.Lock()
			d.resync = cancel
			d.mu.Unlock()
			started := time.Now()
			err := d.followOne(stream, nodes, n)
			cancel()
			if ctx.Err() != nil {
				return
			}
			d.log.Debug("map stream ended", "node", n, "err", err)
			if time.Since(started) > maxWatchRetry {
				backoff.Reset()
				if !d.lagging() {
					break // it worked for a while: begin with the best source again
				}
			}
		}
		backoff.Wait(ctx)
	}
}

// sources lists whom to ask for the map: this node if it holds meta, the others that should, those that a search
// has found, then the other full members, who know at least an older map.
func (d *directory) sources() []dc.NodeID {
	d.mu.Lock()
	defer d.mu.Unlock()
	var own, meta, rest []dc.NodeID
	holders := d.groups[dc.MetaGroup].GetNodes()
	for id, n := range d.nodes {
		switch {
		case n.Removed && id != d.self, n.Worker:
		case slices.Contains(holders, uint64(id)) && id == d.self:
			own = append(own, id)
		case slices.Contains(holders, uint64(id)):
			meta = append(meta, id)
		case id != d.self:
			rest = append(rest, id)
		}
	}
	for id := range d.heard {
		if d.nodes[id] == nil { // a map from an old copy of the directory may name none of today's nodes
			rest = append(rest, id)
		}
	}
	rand.Shuffle(len(meta), func(i, j int) { meta[i], meta[j] = meta[j], meta[i] })
	rand.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	found := slices.DeleteFunc(slices.Clone(d.contacts), func(id dc.NodeID) bool { return slices.Contains(meta, id) })
	return slices.Concat(own, meta, found, rest[:min(len(rest), maxOtherSources)])
}

// maxOtherSources bounds how many nodes without a replica of meta are asked in one round.
const maxOtherSources = 3

func (d *directory) followOne(ctx context.Context, nodes client.Nodes, n dc.NodeID) error {
	cc, err := nodes.Conn(n)
	if err != nil {
		return err
	}
	header := &dcpb.Header{Group: uint64(dc.MetaGroup), Principal: rpc.PrincipalHeader(dc.System(d.self))}
	req := &dcpb.MetaWatchRequest{Header: header}
	d.mu.Lock()
	if !d.mismatch {
		req.KnownVersion = d.version
	}
	d.mu.Unlock()
	stream, err := dcpb.NewMetaClient(cc).Watch(ctx, req)
	if err != nil {
		return rpc.FromStatus(err)
	}
	for {
		reply, err := stream.Recv()
		if err != nil {
			return rpc.FromStatus(err)
		}
		if !d.apply(reply) {
			return dc.Errorf(dc.Stale, "follow map", n.String(), "its map is older than this node's, or differs from it")
		}
	}
}

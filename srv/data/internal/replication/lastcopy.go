package replication

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/machine/data"
)

const (
	searchFor  = 500 * time.Millisecond // in one call
	searchKept = time.Minute            // after its last call
)

// A search looks through the indexed blocks of a node for one that has no other copy.
type search struct {
	unusable []dc.NodeID // in order; never changed
	calledAt time.Time
	after    file.BlockID
	checked  uint64
	done     bool
	found    string
}

// searches are those under way, by node. mu also guards their fields.
type searches struct {
	mu     sync.Mutex
	byNode map[dc.NodeID]*search
}

// LastCopy looks for a block that would be lost with node n, if the copies on unusable nodes do not count. The other
// holders are asked whether they have theirs. A call works for a moment, and the next one goes on from there.
func (c *Manager) LastCopy(ctx context.Context, n dc.NodeID, unusable []dc.NodeID) (*dcpb.DataLastCopyReply, error) {
	members := maps.Clone(c.view.Load().members)
	if members == nil {
		return &dcpb.DataLastCopyReply{}, nil
	}
	s := c.searches.resume(n, unusable)
	for id, m := range members { // the caller knows better than the last look
		m.Up = s.counts(id)
		members[id] = m
	}
	for began, more := time.Now(), true; more && time.Since(began) < searchFor; {
		var err error
		if more, err = c.searchPage(ctx, members, n, s); err != nil {
			return nil, err
		}
	}
	c.searches.mu.Lock()
	defer c.searches.mu.Unlock()
	if s.found != "" {
		delete(c.searches.byNode, n)
	}
	return &dcpb.DataLastCopyReply{Done: s.done, Checked: s.checked, Block: s.found}, nil
}

// searchPage checks the next blocks, and tells whether there may be more to check now.
func (c *Manager) searchPage(ctx context.Context, members map[dc.NodeID]Member, n dc.NodeID, s *search) (bool, error) {
	c.searches.mu.Lock()
	after, done := s.after, s.done
	c.searches.mu.Unlock()
	if done {
		return false, nil
	}
	ids, last := c.index.list(n, after, scanPage)
	var page []held
	if len(ids) > 0 {
		var err error
		if page, err = c.inspect(ctx, members, ids); err != nil {
			return false, err
		}
		after = ids[len(ids)-1]
	}
	c.searches.mu.Lock()
	defer c.searches.mu.Unlock()
	for _, h := range page {
		has := entryOn(h.Nodes, n) != 0 && entryOn(h.bad, n) == 0 && !h.deleted
		others := selected(h.up, func(x file.Holder) bool { return x.Node != n })
		if !has || readable(others) || file.Restoring(h.Nodes) {
			continue
		}
		if h.unasked != nil {
			return false, dc.Errorf(dc.Again, "", "", "%v", h.unasked)
		}
		s.found, s.done = h.Block.String(), true
	}
	s.after, s.checked, s.done = after, s.checked+uint64(len(ids)), s.done || last
	return len(ids) > 0, nil
}

// resume gives the search for a node. It begins again if the usable nodes have changed.
func (all *searches) resume(n dc.NodeID, unusable []dc.NodeID) *search {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.byNode, func(_ dc.NodeID, s *search) bool { return time.Since(s.calledAt) > searchKept })
	s := all.byNode[n]
	if s == nil || !slices.Equal(s.unusable, unusable) {
		s = &search{unusable: unusable}
		all.byNode[n] = s
	}
	s.calledAt = time.Now()
	return s
}

func (s *search) counts(n dc.NodeID) bool {
	_, unusable := slices.BinarySearch(s.unusable, n)
	return !unusable
}

// hear judges a block that is written or moved, since a search may have passed its place.
func (all *searches) hear(e data.Placed) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for n, s := range all.byNode {
		now := dc.ConvertIDs[dc.NodeID](e.Now)
		others := selected(now, func(x file.Holder) bool { return x.Node != n && s.counts(x.Node) })
		if entryOn(now, n) != 0 && !readable(others) {
			s.found, s.done = e.Block.String(), true
		}
	}
}

// forget makes all searches begin again.
func (all *searches) forget() {
	all.mu.Lock()
	defer all.mu.Unlock()
	clear(all.byNode)
}

// MissingCopies estimates how many of the default number of copies are out of reach for the block that lacks most.
// Nodes that are down are assumed to share blocks, and before the first count one copy is assumed to be missing.
func (c *Manager) MissingCopies() int {
	view, down, gone := c.view.Load(), 0, 0
	for _, n := range view.absent {
		ids, last := c.index.list(n, file.BlockID{}, 1)
		switch m := view.members[n]; {
		case len(ids) == 0 && (last || m.Removed):
		case m.gone():
			gone++
		default:
			down++
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s, lost := &c.status, 0
	if s.counted.IsZero() {
		return max(down+gone, 1)
	}
	if s.counted.Add(-s.countTook).Before(view.goneAt) {
		lost = gone
	}
	for n, blocks := range s.copies { // these take copies on nodes that are down for good ones
		if blocks > 0 && n.wanted >= file.Replicas {
			lost = max(lost, file.Replicas-n.has)
		}
	}
	for _, sum := range s.codes {
		if spare := slices.IndexFunc(sum.Spare, func(blocks uint64) bool { return blocks > 0 }); spare >= 0 {
			lost = max(lost, file.Replicas-1-spare)
		}
	}
	return down + lost
}

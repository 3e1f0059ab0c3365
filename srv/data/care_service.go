package data

import (
	"cmp"
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Locate tells where blocks are now. An fsync asks it while blocks of its file lack their second copy, so those of a
// named file go to the front of the queue.
func (s *Service) Locate(ctx context.Context, q *dcpb.DataLocateRequest) (*dcpb.DataLocateReply, error) {
	out := &dcpb.DataLocateReply{}
	if len(q.Blocks) > dc.MaxScanPage {
		return nil, dc.Errorf(dc.Invalid, "locate", "", "%d blocks exceed the limit of %d per request",
			len(q.Blocks), dc.MaxScanPage)
	}
	var single []file.BlockID
	_, err := s.view(ctx, "locate", q.Header, func(rd storage.Reader, _ *command.DataCaller, _ *look) error {
		share := data.LoadShare(rd)
		if ino := file.Ino(q.Ino); ino != 0 && !share.Has(ino.Slot()) { // a loan or a freeze changes no block's places
			return data.NotFree(ino)
		}
		out.Released = share.GetReleased()
		for _, b := range q.Blocks {
			id, err := file.ParseBlockID(b)
			if err != nil {
				return err
			}
			h, _ := data.Held(rd, id)
			out.Places = append(out.Places, &dcpb.DataPlace{Nodes: numbers(h.Nodes)})
			if q.Ino != 0 && len(h.Nodes) == 1 && h.Layout.Replicas() > 1 {
				single = append(single, id)
			}
		}
		return nil
	})
	if t := s.leaders.Of(dc.GroupID(q.Header.GetGroup())); err == nil && len(single) > 0 && t != nil && t.care != nil {
		t.care.hurry(ctx, single)
	}
	return out, err
}

// hurry queues blocks before all others of their class.
func (c *care) hurry(ctx context.Context, ids []file.BlockID) {
	members := c.view.Load().members
	if members == nil {
		return
	}
	page, _ := c.inspect(ctx, members, ids) // the caller asks again
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, h := range page {
		h.awaited = true
		c.enqueue(h)
	}
}

// Stored lists a page of the blocks that the calling node should have, as far as the index knows them.
func (s *Service) Stored(_ context.Context, q *dcpb.DataStoredRequest) (*dcpb.DataStoredReply, error) {
	c, err := s.caring("list stored blocks", q.Header)
	if err != nil {
		return nil, err
	}
	var after file.BlockID
	if len(q.After) > 0 {
		if after, err = file.ParseBlockID(q.After); err != nil {
			return nil, err
		}
	}
	out := &dcpb.DataStoredReply{}
	if c == nil {
		return out, nil
	}
	ids, _ := c.index.list(rpc.Principal(q.Header).Node, after, dc.MaxScanPage)
	for _, id := range ids {
		out.Blocks = append(out.Blocks, id.Bytes())
	}
	if len(ids) == dc.MaxScanPage {
		out.Next = out.Blocks[len(ids)-1]
	}
	return out, nil
}

// Bad takes reports of bad copies.
func (s *Service) Bad(_ context.Context, q *dcpb.DataBadRequest) (*dcpb.DataBadReply, error) {
	const op = "report block"
	c, err := s.caring(op, q.Header)
	if err != nil {
		return nil, err
	}
	if len(q.Bad) > file.MaxBad {
		return nil, dc.Errorf(dc.Invalid, op, "", "%d copies exceed the limit of %d per report",
			len(q.Bad), file.MaxBad)
	}
	for _, b := range q.Bad {
		id, err := file.ParseBlockID(b.Block)
		if err != nil {
			return nil, err
		}
		if c != nil {
			c.note(id, dc.NodeID(b.Node))
		}
	}
	return &dcpb.DataBadReply{}, nil
}

// caring admits a request of a daemon and finds the care of its group; nil if this cluster's blocks are not cared for.
func (s *Service) caring(op string, h *dcpb.Header) (*care, error) {
	r, _, err := s.admitTo(dc.VerbAdmin, op, h)
	if err != nil {
		return nil, err
	}
	if t := s.leaders.Of(r.Group()); t != nil {
		return t.care, nil
	}
	return nil, dc.Errorf(dc.Unavailable, op, "", "this node has only just become the group's leader; try again")
}

// hasRemoved tells whether a node has been removed for ever.
func (c *care) hasRemoved(n dc.NodeID) bool { return c.view.Load().members[n].Removed }

// Care tells how blocks are.
func (s *Service) Care(_ context.Context, q *dcpb.DataCareRequest) (*dcpb.DataCareReply, error) {
	c, err := s.caring("data status", q.Header)
	if err != nil {
		return nil, err
	}
	if c == nil {
		return nil, dc.Errorf(dc.Unsupported, "data status", "", "the replication manager is not running on this node")
	}
	if !q.NoRecount {
		c.refresh()
	}
	out := c.tell()
	out.Leader = uint64(rpc.Principal(q.Header).Node)
	return out, nil
}

// refresh has the blocks counted again for somebody who looks, unless that was done lately, as measured by what it takes.
func (c *care) refresh() {
	c.mu.Lock()
	old := !c.status.counted.IsZero() && time.Since(c.status.counted) > max(countFresh, 100*c.status.countTook)
	c.mu.Unlock()
	if old {
		c.recheck()
	}
}

// tell describes the care.
func (c *care) tell() *dcpb.DataCareReply {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &c.status
	out := &dcpb.DataCareReply{
		Blocks: s.blocks, Bytes: s.bytes, Lost: s.lost, Short: s.short, Rate: s.rate(),
		Done: s.done, DoneBytes: s.doneBytes, Failed: s.failed, Doing: c.doingLocked(), LastError: s.lastErr,
		Wanted: uint64(s.wanted), RateLimit: c.cfg.Rate,
	}
	for _, q := range c.queue {
		out.Queued, out.QueuedBytes = out.Queued+uint64(q.blocks), out.QueuedBytes+uint64(q.bytes)
		out.Moving += uint64(q.running)
	}
	if !s.counted.IsZero() {
		out.CountedMs = s.counted.UnixMilli()
	}
	out.Copies = s.byCopies(c.view.Load().staying)
	for _, id := range s.lostBlocks {
		out.LostBlocks = append(out.LostBlocks, id.String())
	}
	for id, m := range c.members {
		if m.Removed {
			continue
		}
		st := &dcpb.DataStore{Node: uint64(id), Name: m.Name, State: m.state()}
		if sp := c.nodes[id]; sp != nil && sp.known {
			st.Known, st.Used, st.Free, st.Blocks = true, sp.Used, sp.Free, sp.Blocks
		}
		out.Stores = append(out.Stores, st)
	}
	slices.SortFunc(out.Stores, func(a, b *dcpb.DataStore) int { return cmp.Compare(a.Node, b.Node) })
	return out
}

func (m Member) state() string {
	switch {
	case m.Dead:
		return "dead"
	case !m.Up:
		return "down"
	case m.Drain:
		return "draining"
	}
	return "up"
}

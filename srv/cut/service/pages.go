package service

import (
	"cmp"
	"context"

	"google.golang.org/grpc"

	"missingos/srv/cut"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/internal/blockforms"
	"missingos/storage"
	"missingos/storage/machine/data"
	"missingos/storage/machine/meta"
)

const (
	pageBytes  = 1 * dc.MiB // of rows; a page ends with the row that reaches it
	pageBlocks = 2048
)

func (m *Member) heldAt(cut uint64, g dc.GroupID, at dc.Index) (h *heldGroup, err error) {
	err = m.withLease(cut, func(l *lease) error {
		if h = l.held[g]; h == nil || h.Index != at {
			return dc.Errorf(dc.Stale, "", "", "the node does not hold the state after entry %d", at)
		}
		return nil
	})
	return h, err
}

// read runs fn on a held state. What fn has read counts only if read returns nil, because a state that is released
// meanwhile may lose rows to a compaction.
func (m *Member) read(cut uint64, g dc.GroupID, at dc.Index, fn func(*storage.Held) error) error {
	h, err := m.heldAt(cut, g, at)
	if err != nil {
		return err
	}
	if err := fn(h.Held); err != nil {
		return err
	}
	if now, err := m.heldAt(cut, g, at); err != nil || now != h {
		return dc.Errorf(dc.Stale, "", "", "the state after entry %d has been released", at)
	}
	if err := h.replica.Trusted(); err != nil {
		return dc.Errorf(dc.Stale, "", "", "%v", err)
	}
	return nil
}

// Rows implements cutpb.MemberServer.
func (m *Member) Rows(req *cutpb.PageRequest, out grpc.ServerStreamingServer[cutpb.RowsReply]) error {
	if err := authorize(req.Header); err != nil {
		return err
	}
	g, reply := dc.GroupID(req.Group), &cutpb.RowsReply{}
	var after []byte
	if len(req.After) > 0 {
		after = req.After
	}
	err := m.read(req.Cut, g, dc.Index(req.Index), func(h *storage.Held) (err error) {
		var bad error
		reply.Done, err = h.Rows(after, func(key []byte, kind byte, value []byte) bool {
			if g == dc.MetaGroup {
				value, bad = meta.WithoutSecrets(key, value)
			}
			reply.Rows = cut.AppendRow(reply.Rows, cut.Row{Key: key, Meta: kind, Value: value})
			return bad == nil && len(reply.Rows) < pageBytes
		})
		return cmp.Or(err, bad)
	})
	if err != nil {
		return err
	}
	return out.Send(reply)
}

// Blocks implements cutpb.MemberServer. The group must be a data group.
func (m *Member) Blocks(_ context.Context, req *cutpb.PageRequest) (*cutpb.BlocksReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	var after file.BlockID
	var err error
	if len(req.After) > 0 {
		if after, err = file.ParseBlockID(req.After); err != nil {
			return nil, err
		}
	}
	var page []data.Holding
	err = m.read(req.Cut, dc.GroupID(req.Group), dc.Index(req.Index), func(h *storage.Held) error {
		return h.View(func(rd storage.Reader) error { page = data.Holdings(rd, after, pageBlocks); return nil })
	})
	if err != nil {
		return nil, err
	}
	reply := &cutpb.BlocksReply{}
	for _, h := range page {
		b := &cutpb.Block{Id: h.Block.Bytes(), Size: uint32(h.Bytes), Optional: h.Layout.Reduced()}
		b.Nodes = dc.ConvertIDs[uint64](h.Nodes)
		reply.Blocks = append(reply.Blocks, b)
	}
	return reply, nil
}

// Has implements cutpb.MemberServer. The block may have got any code since the cut.
func (m *Member) Has(_ context.Context, req *cutpb.ReadBlockRequest) (*cutpb.HasReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	id, err := file.ParseBlockID(req.Block.GetId())
	if err != nil {
		return nil, err
	}
	reply := &cutpb.HasReply{}
	for _, h := range blockforms.Of(id, int(req.Block.Size)) {
		if _, has := m.cfg.Store.Size(h.Record(id)); h.Code == 0 {
			reply.Has = has
		} else if has {
			reply.Pieces = append(reply.Pieces, uint64(h.Entry()))
		}
	}
	return reply, nil
}

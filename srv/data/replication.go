package data

import (
	"context"

	"missingos/srv/data/internal/replication"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

type (
	// CareConfig configures the replication manager.
	CareConfig = replication.Config
	// Stores is what the replication manager asks of the nodes' block services. client.Data is one.
	Stores = replication.Stores
	// A Member is a node as meta's leader sees it.
	Member = replication.Member
)

// newReplication returns the replication manager of a term, or nil if the service has none.
func (s *Service) newReplication(r replica.Replica) *replication.Manager {
	cfg := s.cfg.Care
	if cfg.Stores == nil || cfg.Members == nil && cfg.Watch == nil {
		return nil
	}
	return replication.New(cfg, r, func(ctx context.Context, c *command.DataCommand) (*command.DataResult, error) {
		return propose(ctx, r, r.NewID(), c)
	}, s.cfg.Log)
}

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
		if ino := file.Ino(q.Ino); ino != 0 && !share.Owns(ino) { // a loan or a freeze changes no block's places
			return data.NotFree(ino)
		}
		out.Released = share.GetReleased()
		for _, b := range q.Blocks {
			id, err := file.ParseBlockID(b)
			if err != nil {
				return err
			}
			h, _ := data.Held(rd, id)
			out.Places = append(out.Places, &dcpb.DataPlace{Nodes: dc.ConvertIDs[uint64](h.Nodes)})
			if q.Ino != 0 && len(h.Nodes) == 1 && h.Layout.Replicas() > 1 {
				single = append(single, id)
			}
		}
		return nil
	})
	if t := s.leaders.Of(dc.GroupID(q.Header.GetGroup())); err == nil && len(single) > 0 && t != nil && t.care != nil {
		t.care.Hurry(ctx, single)
	}
	return out, err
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
	ids := c.Stored(rpc.Principal(q.Header).Node, after)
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
			c.Note(id, dc.NodeID(b.Node))
		}
	}
	return &dcpb.DataBadReply{}, nil
}

// caring admits a request of a daemon and finds the care of its group; nil if this cluster's blocks are not cared for.
func (s *Service) caring(op string, h *dcpb.Header) (*replication.Manager, error) {
	r, _, err := s.admitTo(dc.VerbAdmin, op, h)
	if err != nil {
		return nil, err
	}
	if t := s.leaders.Of(r.Group()); t != nil {
		return t.care, nil
	}
	return nil, dc.Errorf(dc.Unavailable, op, "", "this node has only just become the group's leader; try again")
}

// Care tells how blocks are.
func (s *Service) Care(_ context.Context, q *dcpb.DataCareRequest) (*dcpb.DataCareReply, error) {
	c, err := s.caring("data status", q.Header)
	if err != nil {
		return nil, err
	}
	if c == nil {
		return nil, dc.Errorf(dc.Unsupported, "data status", "", "the replication manager is not running on this node")
	}
	if q.Lost {
		c.HearLoss(rpc.Principal(q.Header).Node)
	}
	out := c.Status(!q.NoRecount)
	out.Leader = uint64(s.cfg.Node)
	return out, nil
}

// LastCopy looks for a block that would be lost with a node.
func (s *Service) LastCopy(ctx context.Context, q *dcpb.DataLastCopyRequest) (*dcpb.DataLastCopyReply, error) {
	c, err := s.caring("find last copies", q.Header)
	if err != nil {
		return nil, err
	}
	if c == nil {
		return nil, dc.Errorf(dc.Unsupported, "find last copies", "",
			"the replication manager is not running on this node")
	}
	return c.LastCopy(ctx, dc.NodeID(q.Node), dc.ConvertIDs[dc.NodeID](q.Unusable))
}

func (s *Service) describeBlocks(g dc.GroupID) (missingCopies, copyWeight uint32) {
	if t := s.leaders.Of(g); t != nil && t.care != nil {
		return uint32(t.care.MissingCopies()), uint32(t.care.Weight())
	}
	return 0, 0
}

package data

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

// Split takes one step of the split of a slot (docs/design/files.md#splitting-slots).
func (s *Service) Split(ctx context.Context, q *dcpb.DataSplitRequest) (*dcpb.DataSplitReply, error) {
	const op = "data split"
	r, err := s.admitDaemon(op, q.Header)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.Formats.Check(dc.Format014); err != nil {
		return nil, err
	}
	if q.Weight < 1 {
		return nil, dc.Errorf(dc.Invalid, op, "", "the new slot must get at least one file")
	}
	step := &command.DataCommand_Split{Split: &command.DataSplit{Slot: q.Slot, Into: q.Into, Weight: q.Weight}}
	res, err := propose(ctx, r, rpc.RequestID(q.Header), &command.DataCommand{Version: data.SpreadVersion, Op: step})
	if err != nil {
		return nil, err
	}
	return &dcpb.DataSplitReply{Slot: res.Split.Into, Weight: res.Split.Weight, More: res.More}, nil
}

// An inodeRouter is [Groups] that knows of splits. client.Data is one.
type inodeRouter interface {
	GroupOfInode(ino file.Ino) int
}

// groupOf tells which group has an inode, as far as is known.
func (s *Service) groupOf(ino file.Ino) int {
	if s.cfg.Groups == nil { // there is only one
		return 0
	}
	if router, ok := s.cfg.Groups.(inodeRouter); ok {
		return router.GroupOfInode(ino)
	}
	return s.cfg.Groups.GroupOf(ino.Slot())
}

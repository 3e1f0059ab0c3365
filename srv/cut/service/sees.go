package service

import (
	"context"

	"missingos/srv/backup"
	"missingos/srv/backup/store"
	"missingos/srv/cut/cutpb"
	"missingos/srv/dc/chans"
)

// Sees implements cutpb.MemberServer. It does not wait for a network filesystem that hangs.
func (m *Member) Sees(ctx context.Context, req *cutpb.SeesRequest) (*cutpb.HasReply, error) {
	if err := authorize(req.Header); err != nil {
		return nil, err
	}
	reply := &cutpb.HasReply{}
	_, err := chans.Await(ctx, 0, func() error {
		repo, err := backup.Open(ctx, store.Dir(req.Dir), nil)
		reply.Has = err == nil && repo.ID() == req.Repository
		return nil
	})
	if err != nil {
		return nil, err
	}
	return reply, nil
}

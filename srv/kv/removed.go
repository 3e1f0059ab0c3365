package kv

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage/command"
)

// The rows that go to the trash with their table; see storage/machine/kv/removed.go.

// removerOf returns the remover of a request if the table keeps removed rows, and otherwise 0.
func (s *Service) removerOf(h *dcpb.Header, table, remover uint64) uint64 {
	if remover == 0 || s.cfg.Format013.Check() != nil {
		return 0
	}
	r, err := s.cfg.Replicas.Leading(dc.GroupID(h.GetGroup()))
	if err != nil {
		return remover
	}
	if record, err := localRecord(r, table); err == nil && record.Safeguards.GetTrashMs() == 0 {
		return 0
	}
	return remover
}

// dropForRemover is changeTable for a drop that may only note its remover.
func (s *Service) dropForRemover(ctx context.Context, h *dcpb.Header, c *command.KVDrop) (*dcpb.KVChangeReply, error) {
	const op = "kv.drop"
	res, err := s.request(ctx, op, h, c)
	if err != nil {
		return nil, err
	}
	if res.More {
		return nil, dc.Errorf(dc.WrongEpoch, op, "", "some of the table's ranges are in other groups")
	}
	home, _, err := s.admit(op, h)
	if err != nil {
		return nil, err
	}
	return &dcpb.KVChangeReply{}, s.announce(ctx, home, c.Table)
}

// stepRemoved proposes a step if one is due. The step's event schedules the next.
func (t *term) stepRemoved(ctx context.Context, table uint64) (againMs int64, _ error) {
	record, err := localRecord(t.r, table)
	if err != nil || record.Dropped {
		return 0, err
	}
	if due := record.RemovedStepMs; due == 0 || due > t.r.Clock() && !record.Restoring {
		return due, nil
	}
	_, err = t.do(ctx, &command.KVRemovedStep{Table: table})
	return 0, err
}

// awaitRestored waits, for as long as ctx allows, until a table in the trash has its rows again.
func awaitRestored(ctx context.Context, r replica.Replica, table uint64) {
	ctx, cancel := withTimeToAnswer(ctx)
	defer cancel()
	for ctx.Err() == nil {
		if record, err := localRecord(r, table); err != nil || !record.Restoring {
			return
		}
		retry.Sleep(ctx, sweepPause)
	}
}

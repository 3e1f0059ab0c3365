package kv

import (
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replica"
	"missingos/storage/command"
)

// The rows that go to the trash with their table; see storage/machine/kv/removed.go.

// removerOf returns the remover of a request if the table keeps removed rows, and otherwise 0.
func (s *Service) removerOf(h *dcpb.Header, table, remover uint64) uint64 {
	if remover == 0 || s.cfg.Formats.Check(dc.Format013) != nil {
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
	ctx, cancel := gate.WithTimeToAnswer(ctx)
	defer cancel()
	for ctx.Err() == nil {
		if record, err := localRecord(r, table); err != nil || !record.Restoring {
			return
		}
		retry.Sleep(ctx, sweepPause)
	}
}

package kv

import (
	"context"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/shortlease"
	"missingos/storage/command"
)

// awaitDirLeases is [shortlease.Dirs.Change] if op drops a table. ctx must bind the proposal to this term already.
func (s *Service) awaitDirLeases(ctx context.Context, g dc.GroupID, op proto.Message) (done func(error), _ error) {
	drop, ok := op.(*command.KVDrop)
	if !ok {
		return func(error) {}, nil
	}
	t, err := s.termOf(g)
	if err != nil {
		return nil, err
	}
	return t.dirs.Change(ctx, []shortlease.Key{{Table: drop.Table}})
}

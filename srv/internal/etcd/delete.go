package etcd

import (
	"cmp"
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/storage/command"
)

// partTimeout lets a deletion outlast a stalled disk or an election, which would otherwise leave half of its range.
const partTimeout = 6 * dc.OpTimeout

// deleteRange deletes in one revision if that can hold the keys, and otherwise in several.
func (s *Server) deleteRange(
	ctx context.Context, r *command.KeyDeleteRangeRequest,
) (*command.KeyDeleteRangeResponse, error) {
	out, err := s.cfg.Keys.DeleteRange(ctx, r)
	if !errors.Is(err, dc.TooLarge) || len(r.RangeEnd) == 0 {
		return out, err
	}
	if r.PrevKv { // a response that is too large is refused before anything is deleted
		if _, err := s.cfg.Keys.Range(ctx, &command.KeyRangeRequest{Key: r.Key, RangeEnd: r.RangeEnd}); err != nil {
			return nil, err
		}
	}
	return s.deleteInParts(context.WithoutCancel(ctx), r) // a client that stops waiting leaves no half of a range
}

// deleteInParts spares what is written after its first part. So the same keys are left as if that had deleted all.
func (s *Server) deleteInParts(
	ctx context.Context, r *command.KeyDeleteRangeRequest,
) (*command.KeyDeleteRangeResponse, error) {
	all := &command.KeyDeleteRangeResponse{}
	var first int64
	for next := r.Key; len(next) > 0; {
		part, err := s.deletePart(ctx, &command.KeyDeleteRangeRequest{
			Key: next, RangeEnd: r.RangeEnd, PrevKv: r.PrevKv, Partial: true, MaxModRevision: first,
		})
		if err != nil && all.Deleted > 0 { // etcd's errors would say that nothing has changed
			return nil, status.Errorf(codes.Aborted, "the deletion has stopped after %d keys, at %.200q: %.1000v",
				all.Deleted, next, err)
		} else if err != nil {
			return nil, err
		}
		all.Revision, all.Deleted = part.Revision, all.Deleted+part.Deleted
		all.PrevKvs = append(all.PrevKvs, part.PrevKvs...)
		first, next = cmp.Or(first, part.Revision), part.Next
	}
	return all, nil
}

func (s *Server) deletePart(
	ctx context.Context, r *command.KeyDeleteRangeRequest,
) (*command.KeyDeleteRangeResponse, error) {
	if s.listeners.Load() == 0 {
		return nil, dc.Errorf(dc.Unavailable, "", "", "the listener is stopping")
	}
	ctx, cancel := context.WithTimeout(ctx, partTimeout)
	defer cancel()
	go func() { // a daemon that stops does not wait that long
		defer cancel()
		for retry.Sleep(ctx, dc.OpTimeout/2) && s.listeners.Load() > 0 {
		}
	}()
	asUser, err := s.as(ctx)
	if err != nil {
		return nil, err
	}
	return s.cfg.Keys.DeleteRange(asUser, r)
}

package extract

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc/restorepb"
	"missingos/srv/rpc"
	"missingos/storage/command"
)

const (
	// callTimeout bounds each call to the daemon.
	callTimeout    = 2 * time.Minute
	abandonTimeout = 5 * time.Second
)

func call[Q, R any](
	ctx context.Context, method func(context.Context, Q, ...grpc.CallOption) (R, error), request Q,
) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reply, err := method(ctx, request)
	return reply, rpc.FromStatus(err)
}

// stage has fill build a table or topic, and then gives that its name, and the owner and mode of d.
func (s *Source) stage(
	ctx context.Context, daemon restorepb.StagingClient, begin *restorepb.BeginRequest, d *command.MetaDescriptor,
	fill func(*restorepb.Staged) error,
) error {
	staged, err := call(ctx, daemon.Begin, begin)
	if err != nil {
		return err
	}
	if err := fill(staged); err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abandonTimeout)
		defer cancel()
		_, _ = call(ctx, daemon.Abandon, staged) // or else the next attempt drops it
		return err
	}
	s.phase("renaming")
	_, err = call(ctx, daemon.Publish, &restorepb.PublishRequest{
		Staged: staged, Uid: d.Uid, Gid: d.Gid, Mode: d.Mode,
		TrashMs: max(begin.GetTable().GetSafeguards().GetTrashMs(), begin.GetTopic().GetSafeguards().GetTrashMs()),
	})
	return err
}

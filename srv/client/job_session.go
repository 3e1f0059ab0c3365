package client

import (
	"context"
	"sync"

	"google.golang.org/grpc"

	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/job/sessionpb"
)

// Session runs a command in a task, and blocks until it has emitted the exit status. The end of ctx hangs up.
func (j *Jobs) Session(
	ctx context.Context, node dc.NodeID, a *work.Attempt, start *session.Start, peer session.Peer,
) error {
	if start.GetUser()+start.GetWorkdir() != "" || len(start.GetEnv()) > 0 { // a node of 0.13 would ignore them
		if err := j.c.cfg.Formats.Check(dc.Format014); err != nil {
			return err
		}
	}
	if err := j.checkProgram(start.GetProgram()); err != nil {
		return err
	}
	var sending sync.WaitGroup
	defer sending.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return j.c.OnNode(ctx, node, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		stream, err := sessionpb.NewSessionsClient(reconnecting{cc}).Run(ctx)
		if err != nil {
			return err
		}
		sending.Go(func() { // if Send fails, Recv reports why
			for r := (&sessionpb.RunRequest{Header: h, Attempt: a, Start: start}); stream.Send(r) == nil; {
				select {
				case in := <-peer.Input:
					r = &sessionpb.RunRequest{Input: in}
				case <-ctx.Done():
					return
				}
			}
		})
		for {
			out, err := stream.Recv()
			if err != nil {
				return err
			}
			if err := peer.Emit(out); err != nil || out.Exit != nil {
				return err
			}
		}
	})
}

// checkProgram refuses to name a program to a node of 0.15, which would run the request in the task's command instead.
func (j *Jobs) checkProgram(name string) error {
	if name == "" {
		return nil
	}
	return j.c.cfg.Formats.Check(dc.Format016)
}

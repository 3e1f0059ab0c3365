package job

import (
	"context"
	"path"

	"missingos/scheduler/driver/session"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job/sessionpb"
	"missingos/srv/rpc"
)

// A sessionRunner is a Kept that runs sessions, as *driver.Driver does.
type sessionRunner interface {
	Session(ctx context.Context, a *work.Attempt, start *session.Start, peer session.Peer) error
}

type sessions struct {
	sessionpb.UnimplementedSessionsServer
	attempts *Attempts
	runner   sessionRunner
}

func (s sessions) Run(stream sessionpb.Sessions_RunServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	if err := s.attempts.admit(first.Header, first.Attempt); err != nil {
		return err
	}
	if err := s.attempts.admitSession(rpc.Principal(first.Header), first); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	input := make(chan *session.Input)
	go func() { // it cannot be waited for, because only the handler's return ends a Recv
		defer cancel()
		for r, err := stream.Recv(); err == nil; r, err = stream.Recv() {
			select {
			case input <- r.Input:
			case <-ctx.Done():
				return
			}
		}
	}()
	return s.runner.Session(ctx, first.Attempt, first.Start, session.Peer{Input: input, Emit: stream.Send})
}

// admitSession makes the checks of Exec. A debugger also needs the right to write in /dc/debug/JOB.
func (s *Attempts) admitSession(p dc.Principal, r *sessionpb.RunRequest) error {
	if err := s.admitExec(p, r.Attempt); err != nil || s.Auth == nil {
		return err
	}
	t, err := s.admitFile(p, r.Attempt, dc.VerbExec, "session")
	if err != nil || !r.Start.GetDebug() {
		return err
	}
	return s.Auth.Authorize(p, dc.VerbWrite, path.Join("debug", t.Job))
}

package job

import (
	"context"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/job/sessionpb"
	"missingos/srv/rpc"
)

// Kept is the attempts of which a node keeps something; *driver.Driver is one. All answer dc.NotFound for others.
type Kept interface {
	Admits(a *work.Attempt, who dc.Principal) error
	Look(l *work.Look) (*work.Sight, error)
	Exec(ctx context.Context, e *work.Exec, emit func(*work.ExecOutput) error) error
}

// Attempts serves what runs or ran on this node. Every node has one, whether it leads or not.
type Attempts struct {
	dcpb.UnimplementedAttemptsServer
	Kept Kept
	// Auth judges requests by the policy. It is optional, and needs a Kept that is also a [Describer].
	Auth Authority
}

// Register adds it to a server.
func (s *Attempts) Register(r grpc.ServiceRegistrar) {
	dcpb.RegisterAttemptsServer(r, s)
	if runner, ok := s.Kept.(sessionRunner); ok {
		sessionpb.RegisterSessionsServer(r, sessions{attempts: s, runner: runner})
	}
}

func (s *Attempts) admit(h *dcpb.Header, a *work.Attempt) error {
	p, err := rpc.Authorize(h, dc.VerbUse, "jobs")
	if err != nil {
		return err
	}
	if a == nil {
		return dc.Errorf(dc.Denied, "task", "", "the request names no attempt")
	}
	return s.Kept.Admits(a, p)
}

// Look reads something of an attempt. Its usage is no secret.
func (s *Attempts) Look(_ context.Context, r *dcpb.AttemptsLookRequest) (*work.Sight, error) {
	if err := s.admitLook(rpc.Principal(r.Header), r.Look); err != nil {
		return nil, err
	}
	if r.Look.GetAt() != work.Look_USAGE {
		if err := s.admit(r.Header, r.Look.GetAttempt()); err != nil {
			return nil, err
		}
	}
	return s.Kept.Look(r.Look)
}

// Exec runs a command beside a task, until it ends or the caller goes.
func (s *Attempts) Exec(r *dcpb.AttemptsExecRequest, stream grpc.ServerStreamingServer[work.ExecOutput]) error {
	if err := s.admit(r.Header, r.Exec.GetAttempt()); err != nil {
		return err
	}
	if err := s.admitExec(rpc.Principal(r.Header), r.Exec.Attempt); err != nil {
		return err
	}
	return s.Kept.Exec(stream.Context(), r.Exec, stream.Send)
}

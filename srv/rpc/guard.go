package rpc

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc"
)

// recheckEvery is how often a Guard is asked whether a stream may go on.
const recheckEvery = 2 * time.Second

// A Guard decides who may call each method. It may change the fields of the messages that it is given.
type Guard interface {
	// Enter is asked before a call begins, and returns the context for its handler.
	Enter(ctx context.Context, method string) (context.Context, error)
	// Admit judges the request of a unary call.
	Admit(ctx context.Context, method string, req any) error
	// AdmitStream judges the first message of a stream. The StreamGuard is nil if the rest needs no checks.
	AdmitStream(ctx context.Context, method string, first any) (StreamGuard, error)
}

// A StreamGuard judges a stream after its first message. An error ends the stream.
type StreamGuard interface {
	Later(ctx context.Context, message any) error
	// Recheck is called every two seconds if Revocable is true. It may block until ctx ends.
	Recheck(ctx context.Context) error
	Revocable() bool
}

// guardCall asks a Guard, which may be nil, about a unary call.
func guardCall(ctx context.Context, g Guard, method string, req any) (_ context.Context, err error) {
	if g == nil {
		return ctx, nil
	}
	if ctx, err = g.Enter(ctx, method); err != nil {
		return nil, err
	}
	return ctx, g.Admit(ctx, method, req)
}

// serveGuarded runs the handler of a stream under a Guard, which may be nil.
func serveGuarded(g Guard, method string, srv any, ss grpc.ServerStream, handler grpc.StreamHandler) error {
	if g == nil {
		return handler(srv, ss)
	}
	ctx, err := g.Enter(ss.Context(), method)
	if err != nil {
		return err
	}
	s := &guardedStream{ServerStream: ss, guard: g, method: method}
	s.ctx, s.cancel = context.WithCancel(ctx)
	defer s.cancel()
	err = handler(srv, s)
	if refusal := s.refused(); refusal != nil {
		return refusal
	}
	return err
}

type guardedStream struct {
	grpc.ServerStream
	guard  Guard
	method string
	ctx    context.Context
	cancel context.CancelFunc

	begun bool // like rest, it is used only by RecvMsg, which has one caller at a time
	rest  StreamGuard

	mu      sync.Mutex
	refusal error
}

func (s *guardedStream) Context() context.Context { return s.ctx }

func (s *guardedStream) SendMsg(m any) error {
	if err := s.refused(); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

func (s *guardedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	switch {
	case err != nil:
		return err
	case !s.begun:
		s.begun = true
		if s.rest, err = s.guard.AdmitStream(s.ctx, s.method, m); s.rest != nil && s.rest.Revocable() {
			go s.recheck(s.rest)
		}
	case s.rest != nil:
		err = s.rest.Later(s.ctx, m)
	}
	s.refuse(err)
	return s.refused()
}

// recheck ends with the stream.
func (s *guardedStream) recheck(rest StreamGuard) {
	tick := time.NewTicker(recheckEvery)
	defer tick.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
			s.refuse(rest.Recheck(s.ctx))
		}
	}
}

// refuse ends the stream if err is not nil.
func (s *guardedStream) refuse(err error) {
	if err == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refusal == nil {
		s.refusal = err
		s.cancel()
	}
}

func (s *guardedStream) refused() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refusal
}

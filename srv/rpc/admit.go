package rpc

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
)

// Admit is the gate that every request from another node passes, and the place where service errors become statuses.
// The zero Open admits no method without a header.
type Admit struct {
	// Peer tells which node the peer's certificate names; ok is false for a peer without one.
	Peer func(ctx context.Context) (n dc.NodeID, ok bool)
	// Open lists full method names that need no peer certificate and no header (joining, the Raft transport checks its own).
	Open map[string]bool
	// Observe, if set, is told of every finished request (for metrics).
	Observe func(method string, took time.Duration, err error)
	Log     *slog.Logger
	// Spans, if set, records the requests that belong to a trace.
	Spans *span.Recorder
	// Guard, if set, decides who may call each method, the Open ones included.
	Guard Guard
}

type headed interface{ GetHeader() *dcpb.Header }

// check refuses a request whose principal is not of the peer's own node: a node speaks only for callers on it.
func (a *Admit) check(ctx context.Context, method string, req any) error {
	if a.Open[method] {
		return nil
	}
	peer, ok := a.Peer(ctx)
	if !ok {
		return dc.Errorf(dc.Denied, "admit", method, "the peer presented no node certificate of this cluster")
	}
	r, ok := req.(headed)
	if !ok || r.GetHeader() == nil {
		return dc.Errorf(dc.Invalid, "admit", method, "the request has no header")
	}
	if speaker := Principal(r.GetHeader()).Node; speaker != peer {
		return dc.Errorf(dc.Denied, "admit", method, "node %s may not speak for a principal of node %s", peer, speaker)
	}
	return nil
}

// Unary is the gRPC server interceptor for calls.
func (a *Admit) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (resp any, err error) {
	start := time.Now()
	defer func() {
		recovered(a.Log, recover(), info.FullMethod, &err)
		a.observe(info.FullMethod, start, err)
		err = ToStatus(err)
	}()
	if err := a.check(ctx, info.FullMethod, req); err != nil {
		return nil, err
	}
	if ctx, err = guardCall(ctx, a.Guard, info.FullMethod, req); err != nil {
		return nil, err
	}
	ctx, s := startServing(ctx, a.Spans, info.FullMethod, req)
	resp, err = next(ctx, req)
	s.End(err)
	return resp, err
}

// Stream is the gRPC server interceptor for streams; the first message must carry the header.
func (a *Admit) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) (err error) {
	start := time.Now()
	defer func() {
		recovered(a.Log, recover(), info.FullMethod, &err)
		a.observe(info.FullMethod, start, err)
		err = ToStatus(err)
	}()
	stream := &admittedStream{ServerStream: ss, admit: a, method: info.FullMethod}
	err = serveGuarded(a.Guard, info.FullMethod, srv, stream, next)
	if s := stream.span.Load(); s != nil {
		s.End(err)
	}
	return err
}

func recovered(log *slog.Logger, p any, method string, err *error) {
	if p == nil {
		return
	}
	*err = dc.Errorf(dc.Internal, "serve", method, "panic: %v", p)
	if log != nil {
		log.Error("request panicked", "method", method, "err", fmt.Sprint(p), "stack", string(debug.Stack()))
	}
}

func (a *Admit) observe(method string, start time.Time, err error) {
	if a.Observe != nil {
		a.Observe(method, time.Since(start), err)
	}
}

type admittedStream struct {
	grpc.ServerStream
	admit  *Admit
	method string
	once   sync.Once
	err    error
	span   atomic.Pointer[span.Active]
}

// RecvMsg checks the first message of the stream.
func (s *admittedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	s.once.Do(func() {
		if s.err = s.admit.check(s.Context(), s.method, m); s.err == nil {
			_, serving := startServing(s.Context(), s.admit.Spans, s.method, m)
			s.span.Store(&serving)
		}
	})
	return s.err
}

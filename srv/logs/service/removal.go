package service

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

// This file keeps the lines of nodes that are removed (docs/design/log.md#removed-nodes).

const (
	// sealTimeout is less than a client gives one attempt to remove a node.
	sealTimeout = 1500 * time.Millisecond
	// sealFor is how long a removal waits for a node's copies. dcctl waits longer.
	sealFor = 20 * time.Second
)

// BeforeRemoval has a node copy its lines to /dc/data. It returns dc.Again while that is under way. Any other failure
// is only audited: a node that is broken or a cluster that is full must not prevent a removal.
func (s *Service) BeforeRemoval(ctx context.Context, node dc.NodeID) error {
	who, _ := dc.PrincipalOf(ctx)
	m, _ := s.env.Directory.Member(node)
	ctx, cancel := context.WithTimeout(ctx, sealTimeout)
	defer cancel()
	err := s.env.Fanout.OnNode(ctx, node, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewLogClient(cc).Seal(ctx, &dcpb.LogSealRequest{Header: h})
		return err
	})
	if err == nil || errors.Is(err, dc.Again) && !m.Worker { // a worker could say that for ever
		return err
	}
	s.Audit(dc.AuditEvent{Who: who, Act: "copy the last lines of " + m.Name, Result: err.Error(), Admitted: true})
	return nil
}

// Seal goes on after it has returned dc.Again, and the next call waits for the same copying.
func (h handler) Seal(ctx context.Context, req *dcpb.LogSealRequest) (*dcpb.LogSealReply, error) {
	s := h.s
	if err := s.env.Authorize(rpc.Principal(req.Header), dc.VerbAdmin, "log/.dc/ctl"); err != nil {
		return nil, err
	}
	run := &sealing{done: make(chan struct{}), began: time.Now()}
	s.mu.Lock()
	if s.sealing == nil || time.Since(s.sealing.began) > sealFor+dc.OpTimeout {
		s.sealing = run
		s.audit.workers.Go(func() { s.copyAll(run) })
	}
	run = s.sealing
	s.mu.Unlock()
	select {
	case <-run.done:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.sealing = nil
		return &dcpb.LogSealReply{}, run.err
	case <-time.After(sealTimeout * 2 / 3):
		return nil, dc.Errorf(dc.Again, "", "", "waiting for %s to copy its log and audit to /dc/data", s.env.Name)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// A sealing is one run of copyAll. It is kept until a caller has had its result.
type sealing struct {
	began time.Time
	done  chan struct{}
	err   error
}

func (s *Service) copyAll(run *sealing) {
	defer close(run.done)
	ctx, cancel := context.WithTimeout(s.audit.held, sealFor)
	defer cancel()
	stored := make(chan struct{})
	select {
	case s.audit.flushes <- stored:
		<-stored
		run.err = cmp.Or(s.audit.store.Seal(), s.audit.copier.Sync(ctx), s.store.Seal(), s.copier.Sync(ctx),
			s.audit.holding.Flush(ctx, s.audit.archive))
	case <-ctx.Done():
		run.err = ctx.Err()
	}
}

package trace

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
)

const (
	// MaxKeptOps is how many slow operations a node keeps, and how many others that failed.
	MaxKeptOps = 512
	// MaxKeptSpans is how many spans are collected for each of them.
	MaxKeptSpans = 64
	// collectDelay lets the followers finish, and bounds how often a node asks others for spans.
	collectDelay = 250 * time.Millisecond
)

// A keptOp is a slow or failed operation, with copies of its spans from all nodes.
type keptOp struct {
	op    span.Op
	spans atomic.Pointer[[]*dcpb.TraceSpan] // nil until they are collected
}

func (k *keptOp) collected() []*dcpb.TraceSpan {
	if k == nil || k.spans.Load() == nil {
		return nil
	}
	return *k.spans.Load()
}

// keptOps has two lists, so that a program that fails in a loop does not push out the slow operations.
type keptOps struct {
	added chan struct{}

	mu           sync.Mutex
	slow, failed []*keptOp // oldest first
}

func newKeptOps() *keptOps { return &keptOps{added: make(chan struct{}, 1)} }

func (k *keptOps) add(op *span.Op) {
	kept := &keptOp{op: *op}
	k.mu.Lock()
	defer k.mu.Unlock()
	list := &k.failed
	if op.Slow {
		list = &k.slow
	}
	if len(*list) == MaxKeptOps {
		(*list)[0] = nil
		*list = (*list)[1:]
	}
	*list = append(*list, kept)
	chans.Wake(k.added)
}

func (k *keptOps) all() []*keptOp {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Concat(k.slow, k.failed)
}

// collect copies the spans of newly kept operations from the nodes that they touched, before those overwrite them.
func (s *Service) collect(ctx context.Context) {
	for {
		select {
		case <-s.kept.added:
		case <-ctx.Done():
			return
		}
		fresh := slices.DeleteFunc(s.kept.all(), func(k *keptOp) bool { return k.spans.Load() != nil })
		if !retry.Sleep(ctx, collectDelay) {
			return
		}
		g := s.newGathering()
		for _, k := range fresh {
			g.want(s.cfg.Node, k.op.ID)
		}
		g.run(ctx)
		for _, k := range fresh {
			k.spans.Store(new(g.spans.of(k.op.ID, MaxKeptSpans)))
		}
	}
}

package trace

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// DefaultSlow is the duration from which an operation is kept, unless [Settings] say otherwise.
const DefaultSlow = 100 * time.Millisecond

// Settings are what an operator chooses. The zero value is the default.
type Settings struct {
	Off  bool          // record nothing
	Slow time.Duration // 0 means DefaultSlow
	OTLP string        // the URL of a collector to export to; "" for none
}

// Config is what a [Service] needs. All fields but Settings are required.
type Config struct {
	Settings
	Node      dc.NodeID
	Spans     *span.Recorder
	Fanout    *tree.Fanout
	Directory tree.Directory
	// Replicas names the nodes that hold a group.
	Replicas func(dc.GroupID) []dc.NodeID
	Access   tree.Access
	// Now is the cluster's time.
	Now func() time.Time
	// Anonymous is the uid of HTTP callers that have no token.
	Anonymous uint32
	Log       *slog.Logger
}

// Service is one node's part of /dc/trace.
type Service struct {
	cfg      Config
	kept     *keptOps
	received receivedSpans
	exporter *exporter // nil without Settings.OTLP
	users    userNames
	// A token for each OTLP request that is in memory. Root has its own, so that others cannot keep it waiting.
	decoding, rootDecoding chan struct{}

	mu       sync.Mutex
	origin   time.Time      // the cluster's time at span.Time 0
	watchers map[uint32]int // by uid
	lives    map[*Live]bool
}

var _ Reader = (*Service)(nil)

// New makes the service and starts recording. [Service.Run] does its background work.
func New(cfg Config) (*Service, error) {
	if cfg.Slow < 0 {
		return nil, dc.Errorf(dc.Invalid, "trace", "", "the duration from which operations are slow cannot be negative")
	}
	s := &Service{
		cfg: cfg, kept: newKeptOps(),
		decoding: make(chan struct{}, maxOTLPRequests), rootDecoding: make(chan struct{}, maxOTLPRequests),
		watchers: map[uint32]int{}, lives: map[*Live]bool{},
	}
	if cfg.OTLP != "" {
		var err error
		if s.exporter, err = newExporter(s, cfg.OTLP); err != nil {
			return nil, err
		}
	}
	cfg.Spans.OnKeep(s.kept.add)
	cfg.Spans.SetSlow(cmp.Or(cfg.Slow, DefaultSlow))
	cfg.Spans.SetOn(!cfg.Off)
	return s, nil
}

// Register adds the gRPC service.
func (s *Service) Register(r grpc.ServiceRegistrar) { dcpb.RegisterTraceServer(r, server{s: s}) }

// Run collects the spans of kept operations, and exports, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	if s.exporter != nil {
		wg.Go(func() { s.exporter.run(ctx) })
	}
	s.collect(ctx)
}

// Recording returns this node's settings as they are now.
func (s *Service) Recording() (on bool, slow time.Duration) {
	return s.cfg.Spans.On(), s.cfg.Spans.Slow()
}

// SetOn starts or stops recording on this node, until its daemon ends. Only root may.
func (s *Service) SetOn(ctx context.Context, on bool) error {
	_, err := s.caller(ctx, dc.VerbAdmin)
	if err == nil {
		s.cfg.Spans.SetOn(on)
	}
	return err
}

// SetSlow sets the duration from which this node keeps an operation, until its daemon ends. Only root may.
func (s *Service) SetSlow(ctx context.Context, slow time.Duration) error {
	_, err := s.caller(ctx, dc.VerbAdmin)
	if err == nil {
		s.cfg.Spans.SetSlow(slow)
	}
	return err
}

func (s *Service) caller(ctx context.Context, verb dc.Verb) (dc.Principal, error) {
	p, _ := dc.PrincipalOf(ctx)
	return p, s.cfg.Access.Authorize(p, verb, "trace")
}

// reader admits the principal of ctx as a reader of one of the files.
func (s *Service) reader(ctx context.Context, files ...string) (dc.Principal, error) {
	p, _ := dc.PrincipalOf(ctx)
	_, err := s.cfg.Access.Admit(p, files...)
	return p, err
}

// untraced keeps the calls that read a trace out of the records.
func untraced(ctx context.Context) context.Context { return span.With(ctx, span.Context{}) }

// Slow implements [Reader].
func (s *Service) Slow(ctx context.Context, f Filter) (ops []Op, silent []string, err error) {
	if _, err := s.reader(ctx, slowFiles...); err != nil {
		return nil, nil, err
	}
	nodes, err := s.nodesOf(f)
	if err != nil {
		return nil, nil, err
	}
	const leastPerNode = 8
	limit := max(leastPerNode, min(MaxKeptOps, 8*MaxKeptOps/len(nodes)))
	var slow, failed []Op
	missing := tree.Each(untraced(ctx), s.cfg.Fanout, tree.Call{
		Method: dcpb.Trace_Slow_FullMethodName, Nodes: nodes,
		Request: &dcpb.TraceSlowRequest{Filter: f.encode(), Limit: uint32(limit)},
	}, func(n tree.Member, reply *dcpb.TraceRecords) {
		for _, op := range reply.Ops {
			if op.Slow {
				slow = append(slow, decodeOp(op, n.Name))
			} else {
				failed = append(failed, decodeOp(op, n.Name))
			}
		}
	})
	ops = slices.Concat(newest(slow, MaxListedOps/2), newest(failed, MaxListedOps/2))
	return newest(ops, MaxListedOps), tree.Names(missing), nil
}

// MaxListedOps bounds the answer of [Service.Slow]. Half of it is for slow operations and half for failed ones.
const MaxListedOps = 4096

// newest sorts ops by time and returns the last n.
func newest(ops []Op, n int) []Op {
	slices.SortStableFunc(ops, func(a, b Op) int { return a.Time.Compare(b.Time) })
	return ops[max(0, len(ops)-n):]
}

// nodesOf returns the nodes that a filter asks, which are at least one.
func (s *Service) nodesOf(f Filter) ([]tree.Member, error) {
	if len(f.Nodes) == 0 {
		return s.cfg.Directory.Members(), nil
	}
	var nodes []tree.Member
	for _, name := range slices.Compact(slices.Sorted(slices.Values(f.Nodes))) {
		n, ok := s.cfg.Directory.Named(name)
		if !ok {
			return nil, dc.Errorf(dc.Invalid, "filter", "", "node=%.64q: there is no such node; see /dc/nodes", name)
		}
		nodes = append(nodes, n)
	}
	return nodes, nil
}

func (s *Service) member(id dc.NodeID) tree.Member {
	n, ok := s.cfg.Directory.Member(id)
	if !ok {
		return tree.Member{ID: id, Name: id.String()}
	}
	return n
}

// A clock turns the recorder's times into Unix nanoseconds.
type clock int64

func (c clock) at(t span.Time) int64 { return int64(c) + int64(t) }

// clock follows the cluster's time only in steps, so that a record has the same time whenever it is read.
func (s *Service) clock() clock {
	const step = 20 * time.Millisecond
	before := s.cfg.Spans.Elapsed()
	origin := s.cfg.Now().Round(0).Add(-time.Duration(before))
	exact := time.Duration(s.cfg.Spans.Elapsed()-before) < 20*time.Microsecond // the goroutine was not descheduled
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.origin.IsZero() && !exact {
		return clock(origin.UnixNano())
	}
	if exact && origin.Sub(s.origin).Abs() > step {
		s.origin = origin
	}
	return clock(s.origin.UnixNano())
}

package svc

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/rpc"
	"missingos/srv/svc/svcpb"
)

// Jobs shows the services that are jobs, during one leader's term. *job.Catalog has it.
type Jobs interface {
	Changed() <-chan struct{}
	Changes(context.Context) ([]*dcpb.SvcService, error)
	Has(name string) bool
}

// Config is what the service needs.
type Config struct {
	// Node returns the name and the host:port of a node.
	Node func(dc.NodeID) (name, address string, ok bool)
	// Permit checks that a node may speak for a principal, and that the principal may register the name.
	Permit func(ctx context.Context, node dc.NodeID, by dc.Principal, name string) error
}

// Service serves Svc and Registry while this node leads the jobs group.
type Service struct {
	dcpb.UnimplementedSvcServer
	cfg     Config
	current atomic.Pointer[leader]
	stopped stoppedNodes
}

// New makes the service.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, stopped: stoppedNodes{added: make(chan struct{}, 1)}}
}

// Register adds the gRPC services.
func (s *Service) Register(r grpc.ServiceRegistrar) {
	dcpb.RegisterSvcServer(r, s)
	svcpb.RegisterRegistryServer(r, registry{s: s})
}

// Guard opens the methods to workers. As in DNS, names and addresses are no secret.
func (s *Service) Guard() guard.Table {
	return guard.Table{
		dcpb.Svc_Watch_FullMethodName:          {Class: guard.Node},
		svcpb.Registry_Announce_FullMethodName: {Class: guard.Node},
		svcpb.Registry_Find_FullMethodName:     {Class: guard.Node},
	}
}

// Lead serves until ctx ends.
func (s *Service) Lead(ctx context.Context, jobs Jobs) {
	l := newLeader(jobs, ctx.Done())
	s.current.Store(l)
	defer s.current.CompareAndSwap(l, nil)
	var accepting sync.WaitGroup
	defer accepting.Wait()
	for node, list := range s.stopped.all() {
		accepting.Go(func() { _, _ = registry{s: s}.accept(ctx, l, node, list.request, time.Until(list.until)) })
	}
	l.run(ctx)
}

// Taken says dc.Exists if a program of another user has registered the name.
func (s *Service) Taken(name string, uid uint32) error {
	l := s.current.Load()
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.takenLocked(name, uid)
}

var errNotLeader = dc.Errorf(dc.NotLeader, "svc", "", "this node does not lead the jobs group")

// admit finds the leader's state. With settled it waits until the leader has had the time to hear from all nodes.
func (s *Service) admit(ctx context.Context, h *dcpb.Header, settled bool) (*leader, error) {
	if _, err := rpc.Authorize(h, dc.VerbUse, "svc"); err != nil {
		return nil, err
	}
	l := s.current.Load()
	if l == nil {
		return nil, errNotLeader
	}
	if !settled {
		return l, nil
	}
	return l, l.await(ctx, l.settled)
}

// Watch streams the state of some services, or of all, and then each service that changes.
func (s *Service) Watch(r *dcpb.SvcWatchRequest, stream grpc.ServerStreamingServer[dcpb.SvcWatchReply]) error {
	ctx := stream.Context()
	if most := 2 * MaxLookedUp; len(r.Names) > most {
		return dc.Errorf(dc.TooLarge, "svc.watch", "", "%d names exceed the limit of %d", len(r.Names), most)
	}
	l, err := s.admit(ctx, r.Header, true)
	if err != nil {
		return err
	}
	w := l.watch(r.Names)
	defer l.unwatch(w)
	if err := l.refresh(ctx, false); err != nil {
		return err
	}
	for first := true; ; first = false {
		if err := send(stream, l.take(w), first); err != nil {
			return err
		}
		if err := l.await(ctx, w.changed); err != nil {
			return err
		}
	}
}

// send splits services into messages of a bounded size.
func send(stream grpc.ServerStreamingServer[dcpb.SvcWatchReply], services []*dcpb.SvcService, complete bool) error {
	for len(services) > 0 || complete {
		n := 0
		for size := 0; n < len(services) && size < dc.MaxScanPage; n++ {
			size += 1 + len(services[n].Endpoints) + len(services[n].Unready)
		}
		reply := &dcpb.SvcWatchReply{Services: services[:n], Complete: complete && n == len(services)}
		if err := stream.Send(reply); err != nil || reply.Complete {
			return err
		}
		services = services[n:]
	}
	return nil
}

type registry struct {
	svcpb.UnimplementedRegistryServer
	s *Service
}

func (g registry) Announce(ctx context.Context, r *svcpb.AnnounceRequest) (*svcpb.AnnounceReply, error) {
	if err := checkCount(len(r.Entries)); err != nil {
		return nil, err
	}
	by, err := rpc.Authorize(r.Header, dc.VerbUse, "svc")
	if err != nil {
		return nil, err
	}
	g.s.stopped.note(by.Node, r, dc.RestartHold) // first, so that a term which begins meanwhile finds it
	l, err := g.s.admit(ctx, r.Header, slices.ContainsFunc(r.Entries, (*svcpb.Entry).GetFresh))
	if err != nil {
		return nil, err
	}
	if r.Restarting {
		return g.accept(ctx, l, by.Node, r, dc.RestartHold)
	}
	return g.accept(ctx, l, by.Node, r, registrationTTL)
}

// accept checks a node's list, and keeps it for ttl.
func (g registry) accept(
	ctx context.Context, l *leader, node dc.NodeID, r *svcpb.AnnounceRequest, ttl time.Duration,
) (*svcpb.AnnounceReply, error) {
	name, address, ok := g.s.cfg.Node(node)
	host, _, err := net.SplitHostPort(address)
	if !ok || err != nil {
		return nil, dc.Errorf(dc.Unavailable, "svc.register", "", "the leader does not know node %s yet", node)
	}
	a := &announcement{node: name, host: host, serial: r.Serial, ttl: ttl}
	refused := make([]error, len(r.Entries))
	for i, e := range r.Entries {
		refused[i] = g.check(ctx, l, node, e)
		if errors.Is(refused[i], dc.Unavailable) { // the last list stays until this can be decided
			return nil, refused[i]
		}
	}
	if err := l.announce(node, a, r.Entries, refused); err != nil {
		return nil, err
	}
	reply := &svcpb.AnnounceReply{}
	for i, err := range refused {
		if err != nil {
			reply.Refused = append(reply.Refused,
				&svcpb.Refusal{Entry: uint32(i), Kind: uint32(dc.KindOf(err)), Text: err.Error()})
		}
	}
	return reply, nil
}

func (g registry) check(ctx context.Context, l *leader, node dc.NodeID, e *svcpb.Entry) error {
	if err := checkEntry(e.Name, e.Port); err != nil {
		return err
	}
	if err := g.s.cfg.Permit(ctx, node, rpc.PrincipalFrom(e.By), e.Name); err != nil {
		return err
	}
	if l.jobs.Has(e.Name) {
		return dc.Errorf(dc.Exists, "", "", "a job has the name %s; choose another", e.Name)
	}
	return nil
}

func (g registry) Find(ctx context.Context, r *svcpb.FindRequest) (*svcpb.FindReply, error) {
	l, err := g.s.admit(ctx, r.Header, true)
	if err != nil {
		return nil, err
	}
	if r.Name == "" {
		return &svcpb.FindReply{Names: l.names(r.After, int(min(r.Limit, dc.MaxScanPage)))}, nil
	}
	return &svcpb.FindReply{Endpoints: l.endpoints(r.Name)}, nil
}

func checkCount(entries int) error {
	if entries > dc.MaxRegistrations {
		return dc.Errorf(dc.NoSpace, "", "", "a node can have at most %d registrations", dc.MaxRegistrations)
	}
	return nil
}

func checkEntry(name string, port uint32) error {
	if err := jobspec.CheckName(name); err != nil {
		return dc.Errorf(dc.Invalid, "", "", "invalid service name %w", err)
	}
	if port == 0 || port > 65535 {
		return dc.Errorf(dc.Invalid, "", "", "invalid port %d: use 1 to 65535", port)
	}
	return nil
}

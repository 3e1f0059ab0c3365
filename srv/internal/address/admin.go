package address

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/floating"
	"missingos/srv/dcpb"
	pb "missingos/srv/internal/address/addresspb"
	"missingos/srv/rpc"
	"missingos/srv/tree"
	"missingos/storage/command"
)

const (
	// handOverTimeout is how long a drain, a removal or a stop waits for the node's addresses to leave it. It is less
	// than what a client gives one attempt.
	handOverTimeout = 2 * time.Second
	// leavingFor is how long a node counts as draining after [Leader.HandOver].
	leavingFor    = dc.OpTimeout
	lookupTimeout = time.Second
)

// admit is the beginning of a request of an administrator.
func (l *Leader) admit(ctx context.Context, h *dcpb.Header) (*term, error) {
	if err := l.cfg.Authorize(rpc.Principal(h), dc.VerbAdmin, ctlPath); err != nil {
		return nil, err
	}
	if err := l.cfg.Formats.Check(dc.Format016); err != nil {
		return nil, err
	}
	return l.confirmed(ctx)
}

// Add implements pb.LeaderServer.
func (l *Leader) Add(ctx context.Context, req *pb.AddRequest) (*pb.Empty, error) {
	t, err := l.admit(ctx, req.Header)
	if err != nil {
		return nil, err
	}
	address, err := floating.Parse(req.Address)
	if err != nil {
		return nil, err
	}
	if err := jobspec.CheckName(req.Service); req.Service != "" && err != nil {
		return nil, dc.Errorf(dc.Invalid, "", "", "invalid service name %w", err)
	}
	a := &command.MetaAddress{Ip: address.Addr().String(), Bits: uint32(address.Bits()), Service: req.Service}
	var finding sync.WaitGroup
	var owner *uint32
	finding.Go(func() { owner = t.ownerOf(ctx, req.Service) })
	p, _ := t.find(a.Ip)
	isNew := p == nil || t.snapshot(p).record.Withheld
	if isNew {
		err = t.checkFree(ctx, a)
	}
	finding.Wait()
	if err != nil {
		return nil, err
	}
	if isNew {
		t.expect(a.Ip)
	}
	a.ServiceUid = owner
	return &pb.Empty{}, t.propose(ctx, rpc.RequestID(req.Header), &command.MetaChangeAddress{
		Ip: a.Ip, Change: &command.MetaChangeAddress_Add{Add: a},
	})
}

// expect notes that an address is about to be added.
func (t *term) expect(ip string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(t.addedAt, func(_ string, at time.Time) bool { return now.Sub(at) > listenGrace })
	t.addedAt[ip] = now
}

// ownerOf returns nil for a service that is not known to exist.
func (t *term) ownerOf(ctx context.Context, service string) *uint32 {
	if service == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	s, err := t.Services.Lookup(ctx, service)
	if err != nil || s.Gone {
		return nil
	}
	return new(s.Uid)
}

// checkFree refuses an address that a machine has, or that no member could hold.
func (t *term) checkFree(ctx context.Context, a *command.MetaAddress) error {
	for _, m := range t.Directory.Members() {
		host, _, _ := net.SplitHostPort(m.Address)
		if ip, _ := netip.ParseAddr(host); ip.Unmap() == prefixOf(a).Addr() {
			return dc.Errorf(dc.Exists, "", "", "%s is the address of the node %s", a.Ip, m.Name)
		}
	}
	switch _, conflict, unusable := t.ask(ctx, t.fullMembers(), a, pb.CheckRequest_PROBE_NEW); {
	case ctx.Err() != nil:
		return dc.Errorf(dc.Unavailable, "", "", "ask the members about %s: %w", a.Ip, ctx.Err())
	case conflict != "":
		return dc.Errorf(dc.Exists, "", "", "%s is in use; %s", a.Ip, conflict)
	case unusable != "":
		return dc.Errorf(dc.Invalid, "", "", "%s: %s", prefixOf(a), unusable)
	}
	return nil
}

func (t *term) find(text string) (*placement, error) {
	ip, err := floating.ParseIP(text)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.placements[ip.String()]; p != nil {
		return p, nil
	}
	return nil, dc.Errorf(dc.NotFound, "", "", "the cluster has no floating address %s", ip)
}

// Remove implements pb.LeaderServer.
func (l *Leader) Remove(ctx context.Context, req *pb.RemoveRequest) (*pb.Empty, error) {
	t, err := l.admit(ctx, req.Header)
	if err != nil {
		return nil, err
	}
	ip, err := floating.ParseIP(req.Ip)
	if err != nil {
		return nil, err
	}
	return &pb.Empty{}, t.propose(ctx, rpc.RequestID(req.Header), &command.MetaChangeAddress{
		Ip: ip.String(), Change: &command.MetaChangeAddress_Remove{Remove: true},
	})
}

// Move implements pb.LeaderServer.
func (l *Leader) Move(ctx context.Context, req *pb.MoveRequest) (*pb.Empty, error) {
	t, err := l.admit(ctx, req.Header)
	if err != nil {
		return nil, err
	}
	p, err := t.find(req.Ip)
	if err != nil {
		return nil, err
	}
	node, ok := t.Directory.Named(req.Node)
	if !ok {
		return nil, dc.Errorf(dc.NotFound, "", "", "there is no node %.80q", req.Node)
	}
	if err := t.beginMove(ctx, p, node); err != nil {
		return nil, err
	}
	if !t.await(ctx, func() bool { return p.holder() == node.ID && p.held(time.Now()) }) {
		return nil, dc.Errorf(dc.Unavailable, "", "", "the address has not arrived yet; see `dcctl address ls`")
	}
	return &pb.Empty{}, nil
}

func (t *term) beginMove(ctx context.Context, p *placement, node tree.Member) error {
	if !p.takeTurn(ctx) {
		return dc.Errorf(dc.Unavailable, "", "", "%w", ctx.Err())
	}
	defer p.endTurn()
	seen := t.snapshot(p)
	if seen.target == node.ID || seen.holder() == node.ID && !seen.revoking {
		return nil
	}
	if why := t.whyNot(ctx, seen, node); why != "" {
		return dc.Errorf(dc.Invalid, "", "", "%s cannot move to %s: %s", seen.record.Ip, node.Name, why)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.leaving, node.ID) // its drain has ended or failed; otherwise the map is about to show it
	p.revoking, p.target = true, node.ID
	t.wakeLocked(p)
	return nil
}

// whyNot says why a node cannot have an address, or would not keep it.
func (t *term) whyNot(ctx context.Context, seen placement, node tree.Member) string {
	nodes, why := t.eligible(seen)
	switch {
	case seen.record.Withheld:
		return whyWithheld
	case seen.record.Removing:
		return "the address is being removed"
	case node.Worker:
		return "it is a worker"
	case node.Down:
		return "it is down"
	case node.Drain:
		return "it is being drained"
	case why != "":
		return why
	case !slices.ContainsFunc(nodes, func(m tree.Member) bool { return m.ID == node.ID }):
		return "the service " + seen.record.Service + " is not ready there"
	}
	probe := pb.CheckRequest_PROBE_UNSPECIFIED
	if seen.holder() == 0 {
		probe = pb.CheckRequest_PROBE_FREE
	}
	request := &pb.CheckRequest{Address: seen.record, Probe: probe}
	fitness := t.Members.Check(ctx, []tree.Member{node}, request, checkTimeout+2*probeTimes[probe])[node.ID]
	switch {
	case fitness == nil:
		return "it does not answer"
	case len(fitness.Unready) > len(seen.report.GetFitness().GetUnready()):
		return "not ready there: " + strings.Join(fitness.Unready, ", ")
	case fitness.Conflict != "":
		return fitness.Conflict
	}
	return fitness.Unusable
}

// HandOver moves the addresses of a node that is about to be drained or removed, where another can take them. It
// waits only briefly. What is left moves later, or when its lease ends.
func (l *Leader) HandOver(ctx context.Context, node dc.NodeID) {
	t := l.terms.Of(dc.MetaGroup)
	if t == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	var moving sync.WaitGroup
	defer moving.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(t.leaving, func(_ dc.NodeID, until time.Time) bool { return now.After(until) })
	for _, p := range t.placements {
		if p.holder() != node || !p.held(now) {
			continue
		}
		t.leaving[node] = now.Add(leavingFor)
		moving.Go(func() {
			if p.takeTurn(ctx) {
				t.review(ctx, p)
				p.endTurn()
				t.await(ctx, func() bool { return p.held(time.Now()) || p.gone })
			}
		})
	}
}

// List implements pb.LeaderServer.
func (l *Leader) List(ctx context.Context, req *pb.ListRequest) (*pb.ListReply, error) {
	if _, err := rpc.Authorize(req.Header, dc.VerbUse, ""); err != nil {
		return nil, err
	}
	t, err := l.confirmed(ctx)
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	reply, now := &pb.ListReply{}, time.Now()
	for _, p := range t.placements {
		status := &pb.Status{Address: p.record, Held: p.held(now), Problem: t.problemLocked(p, now)}
		reply.Addresses = append(reply.Addresses, status)
	}
	return reply, nil
}

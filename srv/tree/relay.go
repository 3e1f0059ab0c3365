package tree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/rpc"
)

const (
	// MaxDirect is how many other nodes a fan-out calls itself. Beyond that it divides n nodes into groups of √n and
	// calls one relay in each.
	MaxDirect = 256
	// maxRelayed is how many nodes one relay calls: enough for a cluster of a million.
	maxRelayed = 1024
	// relayAttempts is how many nodes of a group are tried as its relay.
	relayAttempts = 2
	// relayShare divides the Call's timeout into the time that a relay has to begin, and between its heartbeats.
	relayShare = 4
	// maxRelayedBytes bounds a reply that a relay passes on. It is below the 64 MiB of a message between nodes,
	// since one that gRPC refuses ends the whole stream.
	maxRelayedBytes = 63 * dc.MiB
)

// errNotRelayed ends the call of one node, whose reply cannot be encoded or decoded on its way through a relay.
var errNotRelayed = errors.New("its reply cannot be relayed")

func notRelayed(why error) error { return dc.Errorf(dc.Internal, "", "", "%w: %v", errNotRelayed, why) }

// askThroughRelays asks this node directly, so that it answers even when it is cut off, and the others through relays.
func (r *round) askThroughRelays(ctx context.Context, nodes []Member) {
	var wg sync.WaitGroup
	defer wg.Wait()
	nodes = slices.Clone(nodes)
	if i := slices.IndexFunc(nodes, func(n Member) bool { return n.ID == r.fanout.Self }); i >= 0 {
		self := []Member{nodes[i]}
		nodes = slices.Delete(nodes, i, i+1)
		wg.Go(func() { r.askDirectly(ctx, self) })
	}
	var members []Member // that can relay for a group of workers
	if slices.ContainsFunc(nodes, isWorker) {
		members = slices.DeleteFunc(slices.Clone(r.fanout.Members()), isWorker)
	}
	for group := range slices.Chunk(nodes, int(math.Ceil(math.Sqrt(float64(len(nodes)))))) {
		relays := slices.DeleteFunc(slices.Clone(group), isWorker)
		if len(relays) < min(len(group), relayAttempts) {
			relays = members
		}
		wg.Go(func() { r.askGroup(ctx, group, pickRelays(relays)) })
	}
}

// isWorker picks the nodes that are never relays: they could answer in the name of others.
func isWorker(n Member) bool { return n.Worker }

// askGroup asks a group through a relay. The nodes that this leaves unanswered are asked through a second one, and then
// directly, as far as MaxDirect allows.
func (r *round) askGroup(ctx context.Context, group, relays []Member) {
	var err error = dc.Errorf(dc.Unavailable, "", "", "no full member is known that could relay")
	for _, relay := range relays {
		if group, err = r.askRelay(ctx, relay, group); len(group) == 0 {
			return
		}
	}
	if r.unrelayed.Add(int64(len(group))) <= MaxDirect {
		r.askDirectly(ctx, group)
		return
	}
	for _, n := range group {
		r.end(n, err)
	}
}

// pickRelays prefers nodes that are up and run the newest version. Among those it picks at random, to share the work.
func pickRelays(group []Member) []Member {
	relays := slices.Clone(group)
	rand.Shuffle(len(relays), func(i, j int) { relays[i], relays[j] = relays[j], relays[i] })
	slices.SortStableFunc(relays, func(a, b Member) int {
		av, _ := dc.ParseVersion(a.Version)
		bv, _ := dc.ParseVersion(b.Version)
		switch {
		case a.Down == b.Down:
			return slices.Compare(bv[:], av[:])
		case a.Down:
			return 1
		}
		return -1
	})
	return relays[:min(len(relays), relayAttempts)]
}

// A relayedNode is a node whose call through a relay has not ended.
type relayedNode struct {
	Member
	heard bool // a message of its stream has been passed on
}

// askRelay asks a group through one relay. It returns the nodes that may be asked again, and why they have no answer.
// The calls of all others have been ended.
func (r *round) askRelay(ctx context.Context, relay Member, group []Member) (again []Member, err error) {
	req := &dcpb.RelayRequest{Method: r.call.Method, TimeoutMs: r.call.Timeout.Milliseconds()}
	if req.Request, err = proto.Marshal(r.call.Request); err != nil {
		return group, err
	}
	pending := map[uint64]*relayedNode{}
	for _, n := range group {
		pending[uint64(n.ID)] = &relayedNode{Member: n}
		req.Nodes = append(req.Nodes, uint64(n.ID))
	}
	err = r.readRelay(ctx, relay, req, func(m *dcpb.RelayReply) error { return r.relayed(m, pending) })
	err = dc.Errorf(dc.Unavailable, "", "", "its relay %s failed: %v", relay.Name, err)
	for _, n := range pending {
		if n.heard || r.call.AtMostOnce || ctx.Err() != nil {
			r.end(n.Member, err)
		} else {
			again = append(again, n.Member)
		}
	}
	return again, err
}

// readRelay reads a relay's stream until it ends or is silent for the Call's timeout. The time that receive takes does
// not count.
func (r *round) readRelay(
	ctx context.Context, relay Member, req *dcpb.RelayRequest, receive func(*dcpb.RelayReply) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(r.call.Timeout, func() { cancel(errTimeout(r.call.Timeout)) })
	defer silence.Stop()
	call := Call{Method: dcpb.Relay_Forward_FullMethodName, Request: req, Timeout: r.call.Timeout / relayShare}
	newReply := func() proto.Message { return &dcpb.RelayReply{} }
	err := r.fanout.stream(ctx, relay.ID, call, newReply, func(m proto.Message) error {
		if err := context.Cause(ctx); err != nil {
			return err // what follows may only say that the relay's calls were cancelled
		}
		silence.Stop()
		defer silence.Reset(r.call.Timeout)
		return receive(m.(*dcpb.RelayReply))
	})
	return cmp.Or(context.Cause(ctx), err)
}

// relayed passes on one message of a relay.
func (r *round) relayed(m *dcpb.RelayReply, pending map[uint64]*relayedNode) error {
	n := pending[m.Node]
	if n == nil { // a heartbeat, or the rest of a stream that has been ended here
		return nil
	}
	end := func(err error) error {
		delete(pending, m.Node)
		r.end(n.Member, err)
		return nil
	}
	if e := m.Error; m.End && e != nil {
		return end(&dc.Error{Op: e.Op, Path: e.Path, Kind: dc.Kind(e.Kind), Err: errors.New(e.Text)})
	} else if m.End {
		return end(nil)
	}
	reply := r.newReply()
	if err := proto.Unmarshal(m.Reply, reply); err != nil {
		return end(notRelayed(err))
	}
	n.heard = true
	if err := r.reply(n.Member, reply); err != nil || r.streaming {
		return err
	}
	return end(nil) // the answer is complete, whatever becomes of the relay
}

// A Relay is the service that calls other nodes for the fan-out of a large cluster. A forwarded call comes from the
// relay's node, so it forwards only to the services that were registered with it.
type Relay struct {
	dcpb.UnimplementedRelayServer
	fanout   *Fanout
	services map[protoreflect.FullName]bool
}

// NewRelay makes a relay that forwards nothing yet.
func NewRelay(f *Fanout) *Relay {
	return &Relay{fanout: f, services: map[protoreflect.FullName]bool{}}
}

// RegisterService allows calls of a service to be forwarded. It must be called before the relay is served.
func (s *Relay) RegisterService(d *grpc.ServiceDesc, _ any) {
	s.services[protoreflect.FullName(d.ServiceName)] = true
}

// Forward implements dcpb.RelayServer.
func (s *Relay) Forward(req *dcpb.RelayRequest, out grpc.ServerStreamingServer[dcpb.RelayReply]) error {
	p := rpc.Principal(req.Header)
	if err := dc.Authorize(p, dc.VerbRead, ""); err != nil {
		return err
	}
	r, err := s.newRound(req)
	if err != nil {
		return err
	}
	r.onReply = func(n Member, reply proto.Message) error {
		b, err := proto.Marshal(reply)
		if len(b) > maxRelayedBytes {
			err = fmt.Errorf("it exceeds the limit of %d bytes", maxRelayedBytes)
		}
		if err != nil {
			return notRelayed(err)
		}
		return out.Send(&dcpb.RelayReply{Node: uint64(n.ID), Reply: b})
	}
	r.onEnd = func(n Member, err error) {
		if err != nil || r.streaming {
			_ = out.Send(&dcpb.RelayReply{Node: uint64(n.ID), End: true, Error: errorDetail(err)}) // else ctx ends
		}
	}
	if err := out.Send(&dcpb.RelayReply{}); err != nil {
		return err
	}
	p.Node = 0 // a node speaks only for itself, and the client fills in this one
	done := make(chan error, 1)
	heartbeat := time.NewTicker(max(time.Millisecond, cmp.Or(r.call.Timeout, NodeTimeout)/relayShare))
	defer heartbeat.Stop()
	go func() { done <- r.run(dc.WithPrincipal(out.Context(), p)) }()
	for {
		select {
		case err := <-done:
			return err
		case <-heartbeat.C:
			r.mu.Lock()
			_ = out.Send(&dcpb.RelayReply{}) // else ctx ends
			r.mu.Unlock()
		}
	}
}

func (s *Relay) newRound(req *dcpb.RelayRequest) (*round, error) {
	if len(req.Nodes) == 0 || len(req.Nodes) > maxRelayed || req.TimeoutMs < 0 {
		return nil, dc.Errorf(dc.Invalid, "relay", req.Method, "expected 1 to %d nodes and a timeout", maxRelayed)
	}
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(req.Method, "/"), "/", "."))
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(name)
	method, ok := found.(protoreflect.MethodDescriptor)
	if !ok || !s.services[name.Parent()] || method.IsStreamingClient() {
		return nil, dc.Errorf(dc.Unsupported, "relay", req.Method, "this node does not forward that method")
	}
	in, inErr := protoregistry.GlobalTypes.FindMessageByName(method.Input().FullName())
	out, outErr := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
	if err := cmp.Or(inErr, outErr); err != nil {
		return nil, dc.Wrap(err, "relay", req.Method)
	}
	request, ok := in.New().Interface().(Request)
	if !ok || proto.Unmarshal(req.Request, request) != nil {
		return nil, dc.Errorf(dc.Invalid, "relay", req.Method, "the request is malformed")
	}
	call := Call{Method: req.Method, Request: request, Timeout: time.Duration(req.TimeoutMs) * time.Millisecond}
	for _, id := range req.Nodes {
		call.Nodes = append(call.Nodes, Member{ID: dc.NodeID(id)})
	}
	return &round{
		fanout: s.fanout, call: call, streaming: method.IsStreamingServer(), relaying: true,
		newReply: func() proto.Message { return out.New().Interface() },
	}, nil
}

func errorDetail(err error) *dcpb.ErrorDetail {
	if err == nil {
		return nil
	}
	detail := &dcpb.ErrorDetail{Kind: uint32(dc.KindOf(err)), Text: err.Error()}
	if e, ok := errors.AsType[*dc.Error](err); ok && e.Err != nil {
		detail.Op, detail.Path, detail.Text = e.Op, e.Path, e.Err.Error()
	}
	for _, text := range []*string{&detail.Op, &detail.Path, &detail.Text} { // protobuf sends only valid UTF-8
		*text = strings.ToValidUTF8(*text, "\uFFFD")
	}
	return detail
}

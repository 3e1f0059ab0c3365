// Package kvtest is several kv groups in memory, with the real service, the real client and a way between them that can be made bad. It does no I/O,
// so it runs under virtual time (testing/synctest). Tables need no names here: [World.Table] makes up a descriptor.
package kvtest

import (
	"cmp"
	"context"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/kv"
	"missingos/srv/meta/metatest"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
)

// First is the id of the first group, the home of all tables; the others follow.
const First dc.GroupID = 5

// A World is a cluster as tables see it.
type World struct {
	dcpb.UnimplementedMetaServer
	// Groups are all, from First on.
	Groups []*replica.Memory
	// Trouble is how many of a thousand calls and proposals are lost, lose their answer, or arrive when their sender has given up.
	Trouble atomic.Int32
	// Latency is how long calls and proposals take, at most. It is set before anything is asked.
	Latency time.Duration
	// Abandon makes the next proposal fail as if its caller had given up. It is applied just before the one after it.
	Abandon atomic.Bool
	// Intercept, if set, is called before and after each proposal. Its error becomes that of the proposal.
	Intercept atomic.Pointer[func(*command.KVCommand) error]
	// AroundCall, if set, gets the request of each call between nodes, and must make the call.
	AroundCall atomic.Pointer[func(request any, call func() error) error]

	// Trash hears of the tables that go to the trash.
	Trash metatest.Trash

	// Log is the service's. It writes nothing, and records the failures of background work.
	Log *slog.Logger

	mu     sync.Mutex
	queued map[dc.GroupID][]func() // proposals whose callers have given up

	edit   func(storage.Tx)
	local  *rpc.Local
	tables atomic.Uint64
	late   sync.WaitGroup
}

// New starts so many groups, on as many nodes. The caller must Close them.
func New(groups int) *World {
	w := &World{local: rpc.NewLocal(), queued: map[dc.GroupID][]func(){}}
	w.Log = unattended.Track(slog.New(slog.DiscardHandler))
	peers := w.Client()
	kind := kv.New(kv.Config{Replicas: w, Peers: peers, Descriptors: peers, Leases: true, Log: w.Log}).Kind()
	kind.Register(w.local)
	dcpb.RegisterMetaServer(w.local, w)
	dcpb.RegisterDroppedServer(w.local, &w.Trash)
	machine := kind.Machine
	kind.Machine = func() storage.Machine { return editable{machine(), w} }
	lead := kind.Lead
	kind.Lead = func(ctx context.Context, r replica.Replica) { lead(ctx, shaky{r, w}) }
	for i := range groups {
		w.Groups = append(w.Groups, replica.NewMemory(First+dc.GroupID(i), kind))
	}
	return w
}

// Close ends all groups.
func (w *World) Close() {
	for _, g := range w.Groups {
		g.Close()
	}
	w.late.Wait()
}

// Client makes the client of one more node.
func (w *World) Client() *client.KV {
	c := client.New(client.Config{Node: 1, Nodes: wire{w.local, w}, Directory: wire{w.local, w}})
	return client.NewKV(c, client.NewMeta(c))
}

// Table gives a new one.
func (w *World) Table() client.Descriptor {
	return client.Descriptor{Kind: "table", Name: "t", ID: w.tables.Add(1), Group: First, Mode: 0o755}
}

// Leading implements replica.Replicas.
func (w *World) Leading(g dc.GroupID) (replica.Replica, error) {
	r, err := w.Groups[g-First].Leading(g)
	return shaky{r, w}, err
}

// KVGroups is meta's.
func (w *World) KVGroups(context.Context, *dcpb.MetaGroupsRequest) (*dcpb.MetaGroupsReply, error) {
	reply := &dcpb.MetaGroupsReply{Nodes: uint32(len(w.Groups))}
	for _, g := range w.Groups {
		reply.Groups = append(reply.Groups, uint64(g.Group()))
	}
	return reply, nil
}

// MarkDropping is meta's.
func (w *World) MarkDropping(context.Context, *dcpb.MetaDropRequest) (*dcpb.MetaDropReply, error) {
	return &dcpb.MetaDropReply{}, nil
}

// RemoveDescriptor is meta's.
func (w *World) RemoveDescriptor(context.Context, *dcpb.MetaDropRequest) (*dcpb.MetaDropReply, error) {
	return &dcpb.MetaDropReply{}, nil
}

// pass runs something on its way, or does worse. postpone returns what is to run instead, after the caller has left.
func (w *World) pass(do func() error, postpone func() func()) error {
	wait := func(most time.Duration) {
		if most > 0 {
			time.Sleep(1 + rand.N(most))
		}
	}
	wait(w.Latency)
	defer wait(w.Latency)
	if rand.Int32N(1000) >= w.Trouble.Load() {
		return do()
	}
	switch rand.N(3) {
	case 0:
		_ = do()
	case 1:
		arrive := postpone()
		w.late.Go(func() {
			wait(300 * time.Millisecond)
			arrive()
		})
	}
	return dc.Errorf(dc.Unavailable, "", "", "lost on the way")
}

// A shaky replica does not always tell what came of a proposal. Like a real one, it applies proposals in their order.
type shaky struct {
	replica.Replica
	w *World
}

func (s shaky) Propose(ctx context.Context, id dc.RequestID, body []byte) (result []byte, err error) {
	postpone := func() func() {
		s.w.mu.Lock()
		defer s.w.mu.Unlock()
		propose := func() { _, _ = s.Replica.Propose(context.WithoutCancel(ctx), id, body) }
		s.w.queued[s.Group()] = append(s.w.queued[s.Group()], propose)
		return s.applyQueued
	}
	if s.w.Abandon.Swap(false) {
		postpone()
		return nil, dc.Interrupted
	}
	err = s.w.pass(func() (err error) {
		if err := s.w.intercept(body); err != nil {
			return err
		}
		s.applyQueued()
		result, err = s.Replica.Propose(ctx, id, body)
		return cmp.Or(s.w.intercept(body), err)
	}, postpone)
	return result, err
}

func (s shaky) applyQueued() {
	s.w.mu.Lock()
	defer s.w.mu.Unlock()
	for _, propose := range s.w.queued[s.Group()] {
		propose()
	}
	delete(s.w.queued, s.Group())
}

func (w *World) intercept(body []byte) error {
	hook, c := w.Intercept.Load(), &command.KVCommand{}
	if hook == nil {
		return nil
	}
	return cmp.Or(command.Unmarshal(body, c), (*hook)(c))
}

// wire takes every request to the one service.
type wire struct {
	*rpc.Local
	w *World
}

func (c wire) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return c, nil }
func (c wire) Replicas(dc.GroupID) []dc.NodeID                  { return []dc.NodeID{1} }

func (c wire) Group(name string) (dc.GroupID, error) {
	if n := int(name[len(name)-1] - '0'); n < len(c.w.Groups) {
		return First + dc.GroupID(n), nil
	}
	return 0, dc.NotFound
}

func (c wire) Invoke(ctx context.Context, method string, args, reply any, _ ...grpc.CallOption) error {
	args, unheard := proto.Clone(args.(proto.Message)), proto.Clone(reply.(proto.Message))
	late := func() { _ = c.Local.Invoke(context.WithoutCancel(ctx), method, args, unheard) }
	return c.w.pass(func() error {
		proto.Reset(reply.(proto.Message))
		call := func() error { return c.Local.Invoke(ctx, method, args, reply) }
		if around := c.w.AroundCall.Load(); around != nil {
			return (*around)(args, call)
		}
		return call()
	}, func() func() { return late })
}

// Records lists the keys that all groups store, of some kinds: see storage/machine/kv/keys.go.
func (w *World) Records(kinds string) (keys []string) {
	for _, g := range w.Groups {
		_ = g.Local(func(r storage.Reader) error {
			for k := range r.Scan(storage.Span{KeysOnly: true}) {
				if strings.IndexByte(kinds, k[0]) >= 0 {
					keys = append(keys, string(k))
				}
			}
			return nil
		})
	}
	return keys
}

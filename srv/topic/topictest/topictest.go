// Package topictest is three topic groups in memory with their service, for tests of what stands on them. It runs in a synctest bubble. It has no
// Raft, no disk and no meta group: names are in a map.
package topictest

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/meta/metatest"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/topic"
)

// Groups are those of a world. Topics have their homes in them in turn.
var Groups = []dc.GroupID{6, 7, 8}

// A World ends with its test.
type World struct {
	Replica map[dc.GroupID]*replica.Memory
	// Full is a group whose disk has reached its reserve, OldNode a node that is not upgraded yet.
	Full    atomic.Uint64
	OldNode atomic.Bool
	// Release011 shuts the gate of the formats of 0.12.
	Release011 atomic.Bool
	// Release012 shuts that of 0.13.
	Release012 atomic.Bool
	// Release013 shuts that of 0.14.
	Release013 atomic.Bool
	// Release015 shuts that of 0.16.
	Release015 atomic.Bool
	// LoseAnswer, if it is set and says so, has a call fail as if its answer was lost.
	LoseAnswer atomic.Pointer[func(method string) bool]
	// Tamper, if it is set while nothing is under way, sees each request first and may change it.
	Tamper func(request any)
	// Trash hears of the topics that go to the trash.
	Trash metatest.Trash

	// Latency is how many nanoseconds each proposal takes.
	Latency atomic.Int64

	// Log is the service's. It writes nothing, and records the failures of background work.
	Log *slog.Logger
	// Broken fails all proposals.
	Broken atomic.Bool

	local   *rpc.Local
	service *topic.Service
	names   names
}

// New makes one whose groups all have leaders.
func New(t testing.TB) *World {
	w := &World{Replica: map[dc.GroupID]*replica.Memory{}, local: rpc.NewLocal(), names: names{all: map[string]client.Descriptor{}}}
	w.Log = unattended.Track(slog.New(slog.DiscardHandler))
	w.service = topic.New(topic.Config{
		Descriptors: &w.names, Post: w.Client(1), Format013: w.format013, Formats: w.Formats(), Log: w.Log,
		Local: func(g dc.GroupID) (replica.Replica, bool) { return w.Replica[g], true },
		Allowed: func() error {
			if w.OldNode.Load() {
				return dc.Unsupported
			}
			return nil
		},
	})
	kind := w.service.Kind()
	kind.Register(w.local)
	dcpb.RegisterDroppedServer(w.local, &w.Trash)
	lead := kind.Lead
	kind.Lead = func(ctx context.Context, r replica.Replica) { lead(ctx, disk{r, w}) }
	for _, g := range Groups {
		w.Replica[g] = replica.NewMemory(g, kind)
		t.Cleanup(w.Replica[g].Close)
	}
	return w
}

// Client makes the front of a node.
func (w *World) Client(n dc.NodeID) *client.Topics {
	cfg := client.Config{
		Node: n, Nodes: wire{w.local, w}, Directory: wire{}, Format012: w.format012, Format013: w.format013,
		Formats: w.Formats(),
	}
	t := client.NewTopics(client.New(cfg), &w.names)
	if n == 1 && w.service != nil {
		t.Nearby, t.Leaders = w.service, w.service
	}
	return t
}

// Formats has the gates that Release013 and Release015 shut.
func (w *World) Formats() dc.Formats {
	return dc.Formats{}.With(dc.Format014, func() error {
		if w.Release013.Load() {
			return dc.Errorf(dc.Unsupported, "", "", "a node runs release 0.13")
		}
		return nil
	}).With(dc.Format016, func() error {
		if w.Release015.Load() {
			return dc.Errorf(dc.Unsupported, "", "", "a node runs release 0.15")
		}
		return nil
	})
}

func (w *World) format012() error {
	if w.Release011.Load() {
		return dc.Errorf(dc.Unsupported, "", "", "a node runs release 0.11")
	}
	return nil
}

func (w *World) format013() error {
	if w.Release012.Load() {
		return dc.Errorf(dc.Unsupported, "", "", "a node runs release 0.12")
	}
	return nil
}

// Elect ends the terms of all leaders and begins new ones.
func (w *World) Elect() {
	for _, r := range w.Replica {
		r.Resign()
		r.Lead()
	}
}

type disk struct {
	replica.Replica
	w *World
}

func (d disk) Propose(ctx context.Context, id dc.RequestID, body []byte) ([]byte, error) {
	time.Sleep(time.Duration(d.w.Latency.Load()))
	switch {
	case len(body) > dc.MaxCommandBytes:
		panic("topictest: a command that no real group would take")
	case d.w.Broken.Load():
		return nil, dc.Errorf(dc.Internal, "", "", "the replica is broken")
	case d.w.Full.Load() == uint64(d.Group()) && !replica.IsFreeing(ctx):
		return nil, dc.Errorf(dc.NoSpace, "", "", "")
	}
	return d.Replica.Propose(ctx, id, body)
}

// wire is how every node reaches the replicas, which are on node 1.
type wire struct {
	*rpc.Local
	w *World
}

func (c wire) Conn(dc.NodeID) (grpc.ClientConnInterface, error) { return c, nil }
func (wire) Group(string) (dc.GroupID, error)                   { return Groups[0], nil }
func (wire) Replicas(dc.GroupID) []dc.NodeID                    { return []dc.NodeID{1} }

func (c wire) Invoke(ctx context.Context, method string, args, reply any, _ ...grpc.CallOption) error {
	if c.w.Tamper != nil {
		c.w.Tamper(args)
	}
	err := c.Local.Invoke(ctx, method, args, reply)
	if lose := c.w.LoseAnswer.Load(); lose != nil && (*lose)(method) {
		return dc.Errorf(dc.Unavailable, "", "", "the answer was lost")
	}
	return err
}

// names is the meta group's part.
type names struct {
	mu   sync.Mutex
	all  map[string]client.Descriptor
	made int
}

func (n *names) CreateDescriptor(ctx context.Context, kind, name string, mode uint32) (client.Descriptor, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, ok := n.all[name]; ok {
		return client.Descriptor{}, dc.Errorf(dc.Exists, "meta", name, "")
	}
	p, _ := dc.PrincipalOf(ctx)
	n.all[name] = client.Descriptor{
		Kind: kind, Name: name, ID: uint64(n.made) + 1, Group: Groups[n.made%len(Groups)], State: "ready", UID: p.UID, GID: p.GID, Mode: mode, Created: time.Now(),
	}
	n.made++
	return n.all[name], nil
}

func (n *names) Descriptor(_ context.Context, _, name string) (client.Descriptor, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if d, ok := n.all[name]; ok {
		return d, nil
	}
	return client.Descriptor{}, dc.Errorf(dc.NotFound, "meta", name, "there is no such topic")
}

func (n *names) SetPerm(ctx context.Context, d client.Descriptor, mode, uid, gid *uint32) (client.Descriptor, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p, _ := dc.PrincipalOf(ctx)
	d = n.all[d.Name]
	perm, err := p.ChangePerm(d.Perm(), mode, uid, gid)
	d.UID, d.GID, d.Mode = perm.UID, perm.GID, perm.Mode
	n.all[d.Name] = d
	return d, err
}

func (n *names) Forget(string, string) {}

func (n *names) ListDescriptors(_ context.Context, _, after string, limit int) (out []client.Descriptor, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(n.all)) {
		if name > after && len(out) < limit {
			out = append(out, n.all[name])
		}
	}
	return out, nil
}

func (n *names) MarkDropping(_ context.Context, _ string, id uint64) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.all, func(_ string, d client.Descriptor) bool { return d.ID == id })
	return nil
}

func (n *names) RemoveDescriptor(ctx context.Context, kind string, id uint64) error {
	return n.MarkDropping(ctx, kind, id)
}

func (n *names) TopicGroups(context.Context, int) ([]dc.GroupID, bool, error) {
	return Groups, false, nil
}

package meta

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// Config is what the service needs.
type Config struct {
	// Local gives this node's replica of the meta group, whether it leads or not; false if it has none. Watch reads it.
	Local func() (replica.Replica, bool)
	// Known gives the map as this node knows it without a replica, for nodes that have lost touch. Optional.
	Known func() *dcpb.MetaMap
	// Complaints gives the faulty links that others have told this node of in their answers to its probes. Status
	// needs them for a node whose heartbeats cannot get here. Optional.
	Complaints func() []*dcpb.AdminLink
	// Removed tells whether this node refuses another, which after a recovery it does before the map says so. Optional.
	Removed func(dc.NodeID) bool
	// DeadAfter is how long a node may be silent before its replicas are placed elsewhere. Default 5 minutes.
	DeadAfter time.Duration
	// TopicGroups says why no further topic groups can be made yet. Default: they can.
	TopicGroups func() error
	// KVGroups and DataGroups say the same of kv and data groups.
	KVGroups, DataGroups func() error
	Log                  *slog.Logger // default: discard

	// Node is this node, and IssueTime the time that it puts into certificates (default: time.Now).
	Node      dc.NodeID
	IssueTime func() time.Time

	// AuthVersions adds to the reply to a heartbeat what tells a node whether its policy and logins are current.
	// Optional.
	AuthVersions func(ctx context.Context, node dc.NodeID, hasLogins bool, reply *dcpb.MetaHeartbeatReply) error

	// Authorize judges the changes of nodes, which users ask for through /dc/nodes. Default: dc.Authorize.
	Authorize func(p dc.Principal, verb dc.Verb, path string) error

	// EndTrash has the home of a table or topic restore or delete it, as its descriptor says. Without it the trash is
	// never emptied.
	EndTrash func(context.Context, *command.MetaDescriptor) error

	// LastCopies fails with dc.Busy if a removal would lose data outside of the groups, and with dc.Again if it needs
	// another call to tell. Default: there is none.
	LastCopies func(context.Context, Removal) error

	// BeforeRemoval is the last step before a node that is up is decommissioned, or removed without force. It may
	// return dc.Again. Optional.
	BeforeRemoval func(ctx context.Context, node dc.NodeID, by dc.Principal) error

	// HandOver moves what clients reach at a node to others, before the node is drained or removed. It waits only
	// briefly. Optional.
	HandOver func(context.Context, dc.NodeID)

	// MayDecommission fails if what a full member stores outside of the groups has nowhere to go. It is optional.
	MayDecommission func(context.Context, dc.NodeID) error

	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 restricts Formats further. New code sets only Formats.
	Format012 dc.Gate
	// Finalize has nodes take a step of finalizing, and gives the error of each that did not. Service.Finalize needs
	// it.
	Finalize func(context.Context, dcpb.DaemonFinalizeRequest_Step, []*dcpb.MetaMapNode) map[dc.NodeID]error
}

const (
	defaultDeadAfter = 5 * time.Minute
	// downAfter is how long a node may be silent before it counts as down: nothing new is placed there, and status says so.
	downAfter = 5 * time.Second
	// defaultTokenLife and maxTokenLife bound join tokens.
	defaultTokenLife = time.Hour
	maxTokenLife     = 30 * 24 * time.Hour
)

// Service serves the meta group on the nodes that hold it.
type Service struct {
	dcpb.UnimplementedMetaServer
	cfg          Config
	hub          *hub
	trashChanged chan struct{} // holds one token

	mu   sync.Mutex
	term *term // while this node leads
}

var _ dcpb.MetaServer = (*Service)(nil)

// New makes the service. It does nothing until its Kind is given to a node.
func New(cfg Config) *Service {
	cfg.Formats = cfg.Formats.With(dc.Format012, cfg.Format012)
	if cfg.DeadAfter == 0 {
		cfg.DeadAfter = defaultDeadAfter
	}
	if cfg.Complaints == nil {
		cfg.Complaints = func() []*dcpb.AdminLink { return nil }
	}
	if cfg.Authorize == nil {
		cfg.Authorize = dc.Authorize
	}
	if cfg.LastCopies == nil {
		cfg.LastCopies = func(context.Context, Removal) error { return nil }
	}
	if cfg.HandOver == nil {
		cfg.HandOver = func(context.Context, dc.NodeID) {}
	}
	if cfg.IssueTime == nil {
		cfg.IssueTime = time.Now
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	return &Service{cfg: cfg, hub: newHub(), trashChanged: make(chan struct{}, 1)}
}

// Kind says how a node runs the meta group.
func (s *Service) Kind() replica.Kind {
	return replica.Kind{
		Name:    dc.KindMeta,
		Machine: meta.New,
		Lead:    s.lead,
		Opened:  func(replica.Replica) { s.hub.restart() },
		Applied: func(_ dc.GroupID, _ dc.Index, events []any) {
			s.hub.publish(events)
			s.noteTrash(events)
		},
		Register: func(r grpc.ServiceRegistrar) {
			dcpb.RegisterMetaServer(r, s)
			dcpb.RegisterDroppedServer(r, trashServer{s: s})
			dcpb.RegisterAuthorityServer(r, authorityServer{s: s})
		},
	}
}

// leading gives the term of this node as leader.
func (s *Service) leading(op string) (*term, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term == nil {
		return nil, dc.Errorf(dc.NotLeader, op, "", "this node does not lead the meta group")
	}
	return s.term, nil
}

// admit finds the term that a request is for and tells who asks. Requests to meta are authorised here or in
// admitAdmin: what concerns the cluster as a whole is for root (the daemons and the admin socket speak as root),
// descriptors are for everybody.
func (s *Service) admit(op string, h *dcpb.Header, root bool) (*term, dc.Principal, error) {
	verb := dc.VerbUse
	if root {
		verb = dc.VerbAdmin
	}
	p, err := rpc.Authorize(h, verb, "")
	if err != nil {
		return nil, p, dc.Wrap(err, op, "")
	}
	t, err := s.leading(op)
	return t, p, err
}

// admitAdmin is admit for a request that needs admin on a path below /dc.
func (s *Service) admitAdmin(op string, h *dcpb.Header, path string) (*term, error) {
	if err := s.cfg.Authorize(rpc.Principal(h), dc.VerbAdmin, path); err != nil {
		return nil, dc.Wrap(err, op, "")
	}
	return s.leading(op)
}

// made tells whether the cluster has its first records. Before, nothing is proposed: that they are not there yet would be the answer for good to
// whoever asks again under the same request id.
func (t *term) made() error {
	if t.isMade.Load() {
		return nil
	}
	err := t.replica.Local(func(r storage.Reader) error {
		if _, ok := meta.Cluster(r); !ok {
			return dc.Errorf(dc.Unavailable, "meta", "", "the cluster is still being created")
		}
		return nil
	})
	if err == nil {
		t.isMade.Store(true)
	}
	return err
}

// do replicates one command and decodes its result.
func (t *term) do(ctx context.Context, id dc.RequestID, c *command.MetaCommand) (*command.MetaResult, error) {
	if err := t.made(); err != nil {
		return nil, err
	}
	c.Version = meta.Version
	body, err := proto.Marshal(c)
	if err != nil {
		return nil, dc.Errorf(dc.Internal, "meta", "", "encode %T: %w", c.Op, err)
	}
	out, err := t.replica.Propose(ctx, id, body)
	if err != nil {
		return nil, err
	}
	res := &command.MetaResult{}
	if err := proto.Unmarshal(out, res); err != nil {
		return nil, dc.Errorf(dc.Internal, "meta", "", "decode result of %T: %w", c.Op, err)
	}
	return res, nil
}

// BootstrapReplica is what Bootstrap needs of the new meta group.
type BootstrapReplica interface {
	Propose(ctx context.Context, id dc.RequestID, body []byte) ([]byte, error)
	NewID() dc.RequestID
}

// Bootstrap writes the first records of a cluster: its authority, its first node and its groups, each to be made by that node. It may be repeated.
func Bootstrap(ctx context.Context, r BootstrapReplica, init *command.MetaInit) error {
	init.Groups = nil
	for i, g := range []struct{ name, kind string }{
		{"meta", dc.KindMeta},
		{"lock", dc.KindLock},
		{"jobs", dc.KindJobs},
		{"data/0", dc.KindData},
		{"kv/0", dc.KindKV},
		{"topic/0", dc.KindTopic},
	} {
		group := &command.MetaGroup{Id: uint64(dc.MetaGroup) + uint64(i), Name: g.name, Kind: g.kind, Want: replicasWanted, Nodes: []uint64{init.Node.Id}}
		if g.kind != dc.KindMeta {
			group.Bootstrap = init.Node.Id
		}
		init.Groups = append(init.Groups, group)
	}
	body, err := proto.Marshal(&command.MetaCommand{Version: meta.Version, Op: &command.MetaCommand_Init{Init: init}})
	if err != nil {
		return dc.Wrap(err, "bootstrap", init.Cluster)
	}
	_, err = r.Propose(ctx, r.NewID(), body)
	return err
}

// replicasWanted is how many replicas a group of a small cluster gets when there are nodes for them.
const replicasWanted = 3

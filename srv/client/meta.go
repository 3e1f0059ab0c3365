package client

import (
	"context"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/lease/holder"
)

// descriptorLease is the expiring lease that comes with every descriptor. No leader records it, so whoever changes the
// owner or mode waits for all of it. Nodes of 0.12 rely on 1 s. A drop need not wait: the table's group answers
// dc.NotFound for its id, and the caller then calls Forget.
const descriptorLease = 1100 * time.Millisecond

// maxDescriptors bounds the cache of topics' layouts; at the bound it is emptied.
const maxDescriptors = 4096

// Descriptor names a table or topic.
type Descriptor struct {
	Kind    string // "table", "topic"
	Name    string
	ID      uint64 // never used again
	Group   dc.GroupID
	State   string // "ready", "dropping"
	Created time.Time
	UID     uint32
	GID     uint32
	Mode    uint32
}

// Meta is the client of the meta group: descriptors of tables and topics, marks of nodes. It is safe for concurrent use.
type Meta struct {
	c     *Client
	cache *holder.Expiring[descriptorName, Descriptor]
}

// A descriptorName has a name or an id.
type descriptorName struct {
	kind, name string
	id         uint64
}

// NewMeta makes the meta group's client.
func NewMeta(c *Client) *Meta {
	return &Meta{c: c, cache: &holder.Expiring[descriptorName, Descriptor]{}}
}

// CreateDescriptor names a new table or topic for the caller; dc.Exists if the name is taken.
func (m *Meta) CreateDescriptor(ctx context.Context, kind, name string, mode uint32) (Descriptor, error) {
	if !utf8.ValidString(name) {
		return Descriptor{}, dc.Errorf(dc.Invalid, "mkdir", "", "the name of a %s must be UTF-8, not %q", kind, name)
	}
	var reply *dcpb.MetaDescriptorReply
	asked := time.Now()
	err := m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).CreateDescriptor(ctx, &dcpb.MetaCreateDescriptorRequest{Header: h, Kind: kind, Name: name, Mode: mode})
		return err
	})
	if err != nil {
		return Descriptor{}, err
	}
	d := descriptorOf(reply.Descriptor_)
	m.cache.Put(descriptorName{kind: kind, name: name}, d, asked, descriptorLease)
	return d, nil
}

// Descriptor finds a table or topic by name; dc.NotFound if there is none. An answer up to a second old may come from the cache; that there is none
// never does.
func (m *Meta) Descriptor(ctx context.Context, kind, name string) (Descriptor, error) {
	if !utf8.ValidString(name) { // a request could not carry it
		return Descriptor{}, dc.Errorf(dc.NotFound, "lookup", "", "there is no %s %q", kind, name)
	}
	return m.find(ctx, descriptorName{kind: kind, name: name})
}

func (m *Meta) find(ctx context.Context, key descriptorName) (Descriptor, error) {
	d, _, err := m.cache.Get(key, func() (Descriptor, time.Duration, error) {
		var reply *dcpb.MetaDescriptorReply
		ask := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
			r := &dcpb.MetaDescriptorRequest{Header: h, Kind: key.kind, Name: key.name, Id: key.id}
			reply, err = dcpb.NewMetaClient(cc).Descriptor(ctx, r)
			return err
		}
		if err := m.c.Query(ctx, dc.MetaGroup, ask); err != nil {
			m.cache.Forget(key)
			return Descriptor{}, 0, err
		}
		return descriptorOf(reply.Descriptor_), descriptorLease, nil
	})
	return d, err
}

// Forget drops a name from the cache, after the group has said that the id is stale.
func (m *Meta) Forget(kind, name string) { m.cache.Forget(descriptorName{kind: kind, name: name}) }

// ListDescriptors gives up to limit (at most dc.MaxScanPage, also if limit is 0) descriptors in name order, strictly after a name ("" for the start).
func (m *Meta) ListDescriptors(ctx context.Context, kind, after string, limit int) ([]Descriptor, error) {
	var reply *dcpb.MetaListDescriptorsReply
	err := m.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).ListDescriptors(ctx, &dcpb.MetaListDescriptorsRequest{Header: h, Kind: kind, After: after, Limit: uint32(max(limit, 0))})
		return err
	})
	if err != nil {
		return nil, err
	}
	all := make([]Descriptor, len(reply.Descriptors))
	for i, d := range reply.Descriptors {
		all[i] = descriptorOf(d)
	}
	return all, nil
}

// MarkDropping frees the name of a table or topic whose group has been told to drop it. It may be repeated.
func (m *Meta) MarkDropping(ctx context.Context, kind string, id uint64) error {
	m.forgetID(kind, id)
	return m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewMetaClient(cc).MarkDropping(ctx, &dcpb.MetaDropRequest{Header: h, Kind: kind, Id: id})
		return err
	})
}

// RemoveDescriptor forgets a table or topic. It may be repeated.
func (m *Meta) RemoveDescriptor(ctx context.Context, kind string, id uint64) error {
	m.forgetID(kind, id)
	return m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewMetaClient(cc).RemoveDescriptor(ctx, &dcpb.MetaDropRequest{Header: h, Kind: kind, Id: id})
		return err
	})
}

func (m *Meta) forgetID(kind string, id uint64) {
	m.cache.ForgetIf(func(d Descriptor) bool { return d.Kind == kind && d.ID == id })
}

func descriptorOf(d *dcpb.MetaDescriptor) Descriptor {
	state := "ready"
	if d.Dropping {
		state = "dropping"
	}
	return Descriptor{
		Kind: d.Kind, Name: d.Name, ID: d.Id, Group: dc.GroupID(d.Group), State: state, Created: time.UnixMilli(d.CreatedMs),
		UID: d.Uid, GID: d.Gid, Mode: d.Mode,
	}
}

// TopicGroups gives the groups that partitions can be put into. If they are fewer than want and there are nodes for more, those are made: coming.
func (m *Meta) TopicGroups(ctx context.Context, want int) (groups []dc.GroupID, coming bool, err error) {
	var reply *dcpb.MetaGroupsReply
	err = m.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).TopicGroups(ctx, &dcpb.MetaGroupsRequest{Header: h, Want: uint32(want)})
		return err
	})
	groups = dc.ConvertIDs[dc.GroupID](reply.GetGroups())
	return groups, reply.GetComing(), err
}

// Drain sets or clears a node's drain mark; the node is named by name or id.
func (m *Meta) Drain(ctx context.Context, node string, drain bool) error {
	return m.setNode(ctx, &dcpb.MetaSetNodeRequest{Node: node, Drain: &drain})
}

// Label sets labels of a node; an empty value removes one.
func (m *Meta) Label(ctx context.Context, node string, labels map[string]string) error {
	return m.setNode(ctx, &dcpb.MetaSetNodeRequest{Node: node, SetLabels: labels})
}

func (m *Meta) setNode(ctx context.Context, req *dcpb.MetaSetNodeRequest) error {
	return m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewMetaClient(cc).SetNode(ctx, &dcpb.MetaSetNodeRequest{Header: h, Node: req.Node, Drain: req.Drain, SetLabels: req.SetLabels, Decommission: req.Decommission})
		return err
	})
}

// MintToken stores the hash of a join token's secret and tells when it expires.
func (m *Meta) MintToken(ctx context.Context, hash []byte, life time.Duration) (expires time.Time, err error) {
	return m.MintTokenFor(ctx, hash, life, 0)
}

// MintTokenFor is MintToken for a token that admits several nodes; 0 uses mean one.
func (m *Meta) MintTokenFor(ctx context.Context, hash []byte, life time.Duration, uses uint32) (time.Time, error) {
	return m.MintTokenWith(ctx, hash, TokenTerms{Life: life, Uses: uses})
}

// TokenTerms say whom a join token admits.
type TokenTerms struct {
	Life   time.Duration
	Uses   uint32 // 0 means one
	Worker bool
	Labels map[string]string // of the workers
	Maker  *uint32           // the uid of the administrator with whose rights the token ends, if any
}

// MintTokenWith is MintToken with all terms.
func (m *Meta) MintTokenWith(ctx context.Context, hash []byte, t TokenTerms) (time.Time, error) {
	if t.Worker { // a leader of 0.11 would ignore the role
		if err := m.c.cfg.Formats.Check(dc.Format012); err != nil {
			return time.Time{}, dc.Wrap(err, "mint a worker's token", "")
		}
	}
	var reply *dcpb.MetaMintTokenReply
	mint := func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		req := &dcpb.MetaMintTokenRequest{
			Header: h, Hash: hash, TtlMs: t.Life.Milliseconds(), Uses: t.Uses, Worker: t.Worker, Labels: t.Labels,
			Maker: t.Maker,
		}
		reply, err = dcpb.NewMetaClient(cc).MintToken(ctx, req)
		return err
	}
	err := m.c.Mutate(ctx, dc.MetaGroup, mint)
	for dc.KindOf(err) == dc.Conflict && ctx.Err() == nil { // a change of users came first, and this had no effect
		err = m.c.Mutate(ctx, dc.MetaGroup, mint)
	}
	if err != nil {
		return time.Time{}, err
	}
	if t.Uses > 1 && reply.Uses != t.Uses {
		return time.Time{}, dc.Errorf(dc.Unsupported, "mint token", "",
			"a token can admit several nodes only when all nodes are upgraded and `dcctl upgrade finalize` has run")
	}
	return time.UnixMilli(reply.ExpiresMs), nil
}

// Admit passes a joining node's request on to the leader.
func (m *Meta) Admit(ctx context.Context, req *dcpb.JoinRequest, hash []byte) (*dcpb.JoinReply, error) {
	var reply *dcpb.MetaAdmitReply
	err := m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).Admit(ctx, &dcpb.MetaAdmitRequest{
			Header: h, Hash: hash, Csr: req.Csr, Name: req.Name, Address: req.Address, Version: req.Version,
			CallBack: req.CallBack,
		})
		return err
	})
	if err != nil {
		return nil, err
	}
	return &dcpb.JoinReply{
		Cluster: reply.Cluster, Node: reply.Node, Name: reply.Name, Certificate: reply.Certificate, CaCertificate: reply.CaCertificate, Map: reply.Map,
		Rules: reply.Rules,
	}, nil
}

// Register tells the cluster where this node listens, what it runs and some of its labels.
func (m *Meta) Register(ctx context.Context, address, version string, labels map[string]string) error {
	return m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewMetaClient(cc).Register(ctx, &dcpb.MetaRegisterRequest{Header: h, Address: address, Version: version, SetLabels: labels})
		return err
	})
}

// Heartbeat tells the leader that this node lives; req needs no header.
func (m *Meta) Heartbeat(ctx context.Context, req *dcpb.MetaHeartbeatRequest) (*dcpb.MetaHeartbeatReply, error) {
	var reply *dcpb.MetaHeartbeatReply
	err := m.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).Heartbeat(ctx, &dcpb.MetaHeartbeatRequest{ // an own one for each attempt: the leader keeps it
			Header: h, FreeBytes: req.FreeBytes, TotalBytes: req.TotalBytes, Replicas: req.Replicas, Load: req.Load,
			MemoryBytes: req.MemoryBytes, MemoryFreeBytes: req.MemoryFreeBytes, Cpus: req.Cpus, Full: req.Full, Blocks: req.Blocks,
			Links: req.Links, UptimeMs: req.UptimeMs, Store: req.Store, Cursor: req.Cursor, Notices: req.Notices,
			Certificate: req.Certificate, HasLogins: req.HasLogins, LocalVolumes: req.LocalVolumes,
		})
		return err
	})
	return reply, err
}

// GroupStarted tells that a group has a leader, so that nobody bootstraps it any more.
func (m *Meta) GroupStarted(ctx context.Context, g dc.GroupID) error {
	return m.c.Mutate(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) error {
		_, err := dcpb.NewMetaClient(cc).GroupStarted(ctx, &dcpb.MetaGroupStartedRequest{Header: h, Started: uint64(g)})
		return err
	})
}

// ClusterStatus describes nodes and groups as the meta leader knows them.
func (m *Meta) ClusterStatus(ctx context.Context) (*dcpb.MetaStatusReply, error) {
	var reply *dcpb.MetaStatusReply
	err := m.c.Query(ctx, dc.MetaGroup, func(ctx context.Context, cc grpc.ClientConnInterface, h *dcpb.Header) (err error) {
		reply, err = dcpb.NewMetaClient(cc).Status(ctx, &dcpb.MetaStatusRequest{Header: h})
		return err
	})
	showRunningVersions(reply)
	return reply, err
}

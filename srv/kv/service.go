package kv

import (
	"context"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/kv"
)

// Descriptors is what the service needs of meta: to forget a table whose rows are gone. client.KV is one.
type Descriptors interface {
	ForgetTable(ctx context.Context, id uint64) error
}

// Config is what the service needs. Replicas is required.
type Config struct {
	Replicas replica.Replicas
	// Descriptors, if set, is told when a dropped table has been swept.
	Descriptors Descriptors
	// Peers is required where there can be more than one kv group.
	Peers Peers
	// Expiry says why no row can have a time to live yet; default: every row can.
	Expiry func() error
	// Ranges says why no table can be split yet; default: every one can.
	Ranges func() error
	// History says why no table can keep its history or merge ranges yet; default: every one can.
	History func() error
	// Spread says why commands of version 2, and all that they bring, cannot be used yet; default: they can.
	Spread func() error
	// Packs says why loads cannot pack rows yet; default: they can.
	Packs func() error
	Log   *slog.Logger

	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 and Format013 restrict Formats further. New code sets only Formats.
	Format012, Format013 dc.Gate
	// Leases lets nodes keep rows under read leases. It must be the same on all replicas.
	Leases bool

	// These are needed for the rows of Guard, and for callers whose modes no trusted kernel has checked. client.Meta
	// and client.KV have the two functions.
	Auth     *cache.Cache
	Describe func(ctx context.Context, kind string, id uint64) (name string, _ dc.Perm, home dc.GroupID, _ error)
	Reach    func(_ context.Context, who dc.Principal, table uint64, key string) (dir dc.Perm, entry *dc.Perm, _ error)
}

// Service serves the kv groups that this node leads.
type Service struct {
	dcpb.UnimplementedKVServer
	cfg Config

	replacements gate.Replacements
	evaluating   chan struct{} // one token for each search that holds its matches in memory

	leaders replica.Leaders[term]

	mu   sync.Mutex
	news map[uint64]chan struct{} // of the tables that are watched
}

var _ dcpb.KVServer = (*Service)(nil)

// New makes the service. It does nothing until its Kind is given to a node.
func New(cfg Config) *Service {
	cfg.Formats = cfg.Formats.With(dc.Format012, cfg.Format012).With(dc.Format013, cfg.Format013)
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	for _, allowed := range []*func() error{&cfg.Expiry, &cfg.Ranges, &cfg.History, &cfg.Spread, &cfg.Packs} {
		if *allowed == nil {
			*allowed = func() error { return nil }
		}
	}
	evaluating := make(chan struct{}, runtime.GOMAXPROCS(0))
	return &Service{cfg: cfg, evaluating: evaluating, news: map[uint64]chan struct{}{}}
}

// cacheBytes is for the hot rows of a group; with less than 8 MiB the bounds of a table with many ranges would not be kept.
const cacheBytes = 16 * dc.MiB

// Kind says how a node runs kv groups.
func (s *Service) Kind() replica.Kind {
	return replica.Kind{
		Name:       dc.KindKV,
		Machine:    kv.New,
		Lead:       s.lead,
		Applied:    s.applied,
		Load:       s.load,
		CacheBytes: cacheBytes,
		WriteAfter: replica.WriteSoon,
		LeadAfter:  shortlease.LeadAfterLong,
		Register: func(r grpc.ServiceRegistrar) {
			dcpb.RegisterKVServer(r, s)
			dcpb.RegisterKVLeasesServer(r, leaseService{kv: s})
		},
	}
}

// admit finds the replica that a request is for and tells who asks. A caller must name the node it speaks from.
// The kernel decides which rows a user may open, from their modes; access.go checks what comes through control files.
func (s *Service) admit(op string, h *dcpb.Header) (replica.Replica, dc.Principal, error) {
	p, err := rpc.Authorize(h, dc.VerbUse, "kv")
	if err != nil {
		return nil, p, dc.Wrap(err, op, "")
	}
	r, err := s.cfg.Replicas.Leading(dc.GroupID(h.GetGroup()))
	return r, p, err
}

// admitTerm is admit for a request that needs the leader's state. A replica leads for a moment before that is set up.
func (s *Service) admitTerm(ctx context.Context, op string, h *dcpb.Header) (*term, error) {
	for {
		r, _, err := s.admit(op, h)
		if err != nil {
			return nil, err
		}
		if t, err := s.termOf(r.Group()); err == nil || !retry.Sleep(ctx, time.Millisecond) {
			return t, err
		}
	}
}

func (s *Service) termOf(g dc.GroupID) (*term, error) {
	if t := s.leaders.Of(g); t != nil {
		return t, nil
	}
	return nil, dc.Errorf(dc.NotLeader, "kv", "", "this node does not lead group %s yet", g)
}

// change is request, and answers with what became of the row.
func (s *Service) change(
	ctx context.Context, name string, h *dcpb.Header, op proto.Message, replacements ...uint64,
) (*dcpb.KVChangeReply, error) {
	res, err := s.request(ctx, name, h, op, replacements...)
	if err != nil {
		return nil, err
	}
	reply := &dcpb.KVChangeReply{Revision: res.Revision}
	if res.Row != nil {
		reply.Row = rowInfo(nil, res.Row)
	}
	return reply, nil
}

// view admits a request and runs fn on a linearizable view of a table that was not dropped. Rows that have only just
// expired may be in it; see viewRows.
func (s *Service) view(ctx context.Context, name string, h *dcpb.Header, table uint64, fn func(kv.Rows, *kv.Table) error) error {
	r, _, err := s.admit(name, h)
	if err != nil {
		return err
	}
	return r.View(ctx, withTable(name, table, fn))
}

func withTable(op string, table uint64, fn func(kv.Rows, *kv.Table) error) func(storage.Reader) error {
	return func(rd storage.Reader) error {
		t, err := kv.Open(rd, op, table)
		if err != nil {
			return err
		}
		return fn(kv.Live(rd), t)
	}
}

// partOf gives the rows that a request's spans name; dc.WrongEpoch unless the group serves them.
func partOf(t *kv.Table, op string, spans []*dcpb.KVSpan) (kv.Part, error) {
	own := make([]kv.Span, len(spans))
	for i, s := range spans {
		own[i] = kv.Span{Start: s.Start, End: s.End}
	}
	return t.Part(op, own)
}

func rowInfo(key []byte, r *command.KVRow) *dcpb.KVRowInfo {
	info := &dcpb.KVRowInfo{
		Key: key, Dir: r.Dir, Size: r.Size, Revision: r.Revision, Created: r.Created, MtimeMs: r.MtimeMs, Mode: r.Mode, Uid: r.Uid, Gid: r.Gid, ExpiresMs: r.ExpiresMs,
	}
	info.Reserving = r.Reserving
	if r.Emptied {
		info.Created = 0 // as of any directory that nobody made
	}
	return info
}

func owner(p dc.Principal, mode uint32) *command.KVOwner {
	return &command.KVOwner{Uid: p.UID, Gid: p.GID, Mode: mode & 0o7777}
}

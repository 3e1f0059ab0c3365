package lock

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/auth/cache"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/internal/gate"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/srv/shortlease"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/lock"
)

// Config is what the service needs.
type Config struct {
	Log *slog.Logger // default: discard
	// Batches, if set, says dc.Unsupported while a node runs a version that does not know them.
	Batches func() error
	// LeanHistory says the same of the form that history has since 0.10, which commands then do without.
	LeanHistory func() error

	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 and Format013 restrict Formats further. New code sets only Formats.
	Format012, Format013 dc.Gate

	// These are needed for the rows of Guard. client.Meta and client.KV have the two functions, for the locks of rows.
	Auth     *cache.Cache
	Describe func(ctx context.Context, kind string, id uint64) (name string, _ dc.Perm, home dc.GroupID, _ error)
	Reach    func(_ context.Context, who dc.Principal, table uint64, key string) (dir dc.Perm, entry *dc.Perm, _ error)
}

// cacheBytes: there is one lock group, and it is read and written a row at a time.
const cacheBytes = 16 * dc.MiB

// staleLag is how far the stale reads of a healthy follower are behind at most. The leader wakes that often when idle.
const staleLag = 500 * time.Millisecond

// Service serves the lock groups that this node leads.
type Service struct {
	dcpb.UnimplementedLockServer
	log     *slog.Logger
	batches func() error
	lean    func() error

	cfg          Config
	replacements gate.Replacements

	leaders replica.Leaders[term]

	mu     sync.Mutex
	hubs   map[dc.GroupID]*hub
	copies map[dc.GroupID]replica.Replica // all that this node has a copy of
}

var _ dcpb.LockServer = (*Service)(nil)

// New makes the service. It does nothing until its Kind is given to a node.
func New(cfg Config) *Service {
	cfg.Formats = cfg.Formats.With(dc.Format012, cfg.Format012).With(dc.Format013, cfg.Format013)
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Batches == nil {
		cfg.Batches = func() error { return nil }
	}
	if cfg.LeanHistory == nil {
		cfg.LeanHistory = func() error { return nil }
	}
	return &Service{
		log: cfg.Log, batches: cfg.Batches, lean: cfg.LeanHistory, cfg: cfg,
		hubs: map[dc.GroupID]*hub{}, copies: map[dc.GroupID]replica.Replica{},
	}
}

// Kind says how a node runs lock groups.
func (s *Service) Kind() replica.Kind {
	return replica.Kind{
		Name:         dc.KindLock,
		Machine:      lock.New,
		CacheBytes:   cacheBytes,
		WriteAfter:   replica.WriteSoon,
		LeadAfter:    shortlease.LeadAfter,
		FollowWithin: staleLag,
		Opened:       s.opened,
		Lead:         s.lead,
		Applied:      s.applied,
		Register:     func(r grpc.ServiceRegistrar) { dcpb.RegisterLockServer(r, s) },
	}
}

func (s *Service) opened(r replica.Replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.copies[r.Group()] = r
}

func (s *Service) hub(g dc.GroupID) *hub {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.hubs[g]
	if h == nil {
		h = newHub()
		s.hubs[g] = h
	}
	return h
}

// applied feeds the hub on every replica, and the leases and waiters on the leader. It runs on the apply path.
func (s *Service) applied(g dc.GroupID, _ dc.Index, events []any) {
	h, t := s.hub(g), s.leaders.Of(g)
	if t == nil {
		s.replacements.Handovers.Followed(g)
	}
	for _, ev := range events {
		if rev, ok := ev.(*command.LockHistory); ok {
			h.append(rev)
		}
		if t != nil && !t.keyLeases.observe(ev) {
			t.observe(ev)
		}
	}
}

// admit finds the term that a request is for and tells who asks. A caller must name the node it speaks from.
// The kernel has checked system calls on files; access.go and visible.go check what comes through control files.
func (s *Service) admit(op string, h *dcpb.Header) (*term, dc.Principal, error) {
	p, err := rpc.Authorize(h, dc.VerbUse, "lock")
	if err != nil {
		return nil, p, dc.Wrap(err, op, "")
	}
	t := s.leaders.Of(dc.GroupID(h.GetGroup()))
	if t == nil {
		return nil, p, dc.Errorf(dc.NotLeader, op, "", "this node does not lead group %s", dc.GroupID(h.GetGroup()))
	}
	return t, p, nil
}

// change admits a request, replicates op, and answers with what became of it. A put or a creation may be a step of a
// replacement.
func (s *Service) change(
	ctx context.Context, name string, h *dcpb.Header, op any, replacement ...uint64,
) (*dcpb.LockChangeReply, error) {
	t, _, err := s.admit(name, h)
	if err == nil {
		err = t.awaitOverdue(ctx, func() leaseUse { return leaseUseOfChange(op) })
	}
	if err == nil {
		err = s.authorize(t, name, h, op)
	}
	if err != nil {
		return nil, err
	}
	s.markSteps(lock.Command(op), replacement)
	res, err := t.write(ctx, h, op, replacement)
	if err != nil {
		return nil, err
	}
	out := &dcpb.LockChangeReply{Revision: res.Revision, Version: res.Version, More: res.More}
	if res.File != nil {
		out.File = fileInfo(res.File)
	}
	return out, nil
}

// look runs fn on a linearizable view, or, if the caller said that it may be stale, on what this node has, as of revision at unless that is 0.
func (s *Service) look(ctx context.Context, name string, h *dcpb.Header, at uint64, stale bool, fn func(storage.Reader) error) error {
	checked := func(rd storage.Reader) error {
		if at != 0 {
			if err := lock.Past(rd, dc.Revision(at)); err != nil {
				return err
			}
		}
		return fn(rd)
	}
	if !stale {
		return s.view(ctx, name, h, checked)
	}
	if _, err := rpc.Authorize(h, dc.VerbRead, "lock"); err != nil {
		return dc.Wrap(err, name, "")
	}
	s.mu.Lock()
	r := s.copies[dc.GroupID(h.GetGroup())]
	s.mu.Unlock()
	if r == nil {
		return dc.Errorf(dc.NotLeader, name, "", "this node has no copy of group %s", dc.GroupID(h.GetGroup()))
	}
	return r.Local(checked)
}

// view admits a request and runs fn on a linearizable view.
func (s *Service) view(ctx context.Context, name string, h *dcpb.Header, fn func(storage.Reader) error) error {
	t, _, err := s.admit(name, h)
	if err != nil {
		return err
	}
	return t.replica.View(ctx, fn)
}

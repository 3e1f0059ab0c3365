package job

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/srv/rpc"
	"missingos/storage/machine/job"
)

// Config is what the service needs. Replicas is required.
type Config struct {
	Replicas replica.Replicas
	// Allowed says dc.Unsupported while a node would not understand this version's commands.
	Allowed func() error
	// Holders gives the nodes that hold a path below /dc/data, those with most of it first, as ctx's principal may see it.
	Holders func(ctx context.Context, path string) ([]dc.NodeID, error)
	// Discard removes the output of a job.
	Discard func(ctx context.Context, job uint64) error
	Log     *slog.Logger
	// Agents, if set, lets the leader renew the leases of nodes that cannot reach it.
	Agents Agents
	// Registry, if set, has the names of /dc/svc that are not jobs.
	Registry Registry
	// Breakpoints, if set, watches the paths that breakpoints name.
	Breakpoints Breakpoints

	// RemoveTree removes a path below /dc/data and all that is in it, as ctx's principal. Optional.
	RemoveTree func(ctx context.Context, path string) error

	// Files serves volumes. Optional.
	Files Files

	// Trees lists the directories below /dc, which a spec may name in mounts. Optional.
	Trees func() []string

	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 and Format013 restrict Formats further. New code sets only Formats.
	Format012, Format013 dc.Gate

	// Auth judges requests by the policy. Without it the mode is open, and there are no rules.
	Auth Authority
	// Audit records that a job without a sandbox was asked for. Optional.
	Audit func(dc.AuditEvent)
	// Member finds a node in the cluster map. By default all nodes are full members.
	Member func(dc.NodeID) (Member, bool)
	// CheckSecrets says why a user may not give these secrets to a job. By default there are no secrets.
	CheckSecrets func(ctx context.Context, user uint32, names []string) error
	// CheckSessionSecrets is CheckSecrets for an SSH session. It is required where there are such.
	CheckSessionSecrets func(ctx context.Context, user uint32, names []string) error
	// Logins asks the leader of meta whom the logins on a node stand for. Optional.
	Logins func(context.Context, dc.NodeID) ([]dc.Principal, error)
	// Names gives the users of /dc/auth, for warnings about their homes. It is optional, and needs Files.Stat.
	Names func() *account.Names
	// NewOwner finds a user who is about to be given a job. By default there are no users.
	NewOwner func(ctx context.Context, name string) (account.User, error)

	// Cluster is the id of this cluster. Optional.
	Cluster string
	// Former tells whether a node was one of the cluster that this one was restored from. By default none was.
	Former func(dc.NodeID) bool
	// Restoring tells whether blocks of files are still only in a backup. By default none is.
	Restoring func() bool
}

// Service serves the jobs group when this node leads it.
type Service struct {
	dcpb.UnimplementedJobsServer
	cfg  Config
	term atomic.Pointer[term]

	submitting sync.Map // the uid of each Submit that is under way, by a channel that is closed at its end
}

var _ dcpb.JobsServer = (*Service)(nil)

const (
	retryPause = 200 * time.Millisecond
	cacheBytes = 32 * dc.MiB
)

// New makes the service. It does nothing until its Kind is given to a node.
func New(cfg Config) *Service {
	cfg.Formats = cfg.Formats.With(dc.Format012, cfg.Format012).With(dc.Format013, cfg.Format013)
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.Allowed == nil {
		cfg.Allowed = func() error { return nil }
	}
	if cfg.Holders == nil {
		cfg.Holders = func(context.Context, string) ([]dc.NodeID, error) { return nil, nil }
	}
	if cfg.Discard == nil {
		cfg.Discard = func(context.Context, uint64) error { return nil }
	}
	if cfg.RemoveTree == nil {
		cfg.RemoveTree = func(context.Context, string) error { return nil }
	}
	if cfg.Auth == nil {
		cfg.Auth = noPolicy{}
	}
	if cfg.Audit == nil {
		cfg.Audit = func(dc.AuditEvent) {}
	}
	if cfg.Member == nil {
		cfg.Member = func(dc.NodeID) (Member, bool) { return Member{}, true }
	}
	if cfg.Former == nil {
		cfg.Former = func(dc.NodeID) bool { return false }
	}
	if cfg.Restoring == nil {
		cfg.Restoring = func() bool { return false }
	}
	if cfg.CheckSecrets == nil {
		cfg.CheckSecrets = func(_ context.Context, _ uint32, names []string) error {
			return dc.Errorf(dc.NotFound, "", "", "there is no secret %s", names[0])
		}
	}
	if cfg.NewOwner == nil {
		cfg.NewOwner = func(_ context.Context, name string) (account.User, error) {
			return account.User{}, dc.Errorf(dc.NotFound, "", "", "there is no user %s", name)
		}
	}
	return &Service{cfg: cfg}
}

// Kind says how a node runs the jobs group.
func (s *Service) Kind() replica.Kind {
	return replica.Kind{
		Name: dc.KindJobs, Machine: job.New, CacheBytes: cacheBytes, Lead: s.lead, Applying: s.applying,
		Register: func(r grpc.ServiceRegistrar) { dcpb.RegisterJobsServer(r, s) },
	}
}

// steadyAfter is how long the scheduler must run until its earlier failures no longer count.
const steadyAfter = 10 * time.Second

func (s *Service) lead(ctx context.Context, r replica.Replica) {
	for wait := retryPause; ctx.Err() == nil; retry.Sleep(ctx, wait) {
		if s.cfg.Allowed() != nil {
			continue
		}
		t := newTerm(&s.cfg, r)
		s.term.Store(t)
		report := func(err error) {
			unattended.Jobs.ReportOn(ctx, s.cfg.Log, unattended.Subject{Group: r.Group()}, "run the scheduler", err)
		}
		steady := time.AfterFunc(steadyAfter, func() { report(nil) })
		err := t.run(ctx)
		steady.Stop()
		report(err)
		s.term.CompareAndSwap(t, nil)
		if ctx.Err() == nil {
			s.cfg.Log.Warn("the scheduler is restarting", "err", err)
			wait = retry.Backoff{Max: time.Second}.After(wait)
		}
	}
}

// applying hands changes to the term before any view shows them, so the cell is never behind a view.
func (s *Service) applying(_ dc.GroupID, events []any) {
	if t := s.term.Load(); t != nil {
		for _, e := range events {
			t.post(e.(*work.Change))
		}
	}
}

// admit finds the term that a request is for and tells who asks. A caller must name the node it speaks from; whose job it is, the state machine checks.
func (s *Service) admit(op string, h *dcpb.Header) (*term, dc.Principal, error) {
	p, err := rpc.Authorize(h, dc.VerbUse, "jobs")
	if err != nil {
		return nil, p, dc.Wrap(err, op, "")
	}
	if _, err := s.cfg.Replicas.Leading(dc.GroupID(h.GetGroup())); err != nil {
		return nil, p, err
	}
	if t := s.term.Load(); t != nil && t.serving.Load() {
		return t, p, nil
	}
	if err := s.cfg.Allowed(); err != nil {
		return nil, p, err
	}
	return nil, p, dc.Errorf(dc.NotLeader, op, "", "this node does not lead the jobs group yet")
}

// privileged tells whether p is root on a node, rather than in a task's sandbox.
func privileged(p dc.Principal) bool { return p.UID == 0 && p.Job == "" }

// agent admits a request of a node's agent, which speaks for nobody but its node.
func (s *Service) agent(op string, h *dcpb.Header) (*term, uint64, error) {
	t, p, err := s.admit(op, h)
	if err == nil && !privileged(p) {
		err = dc.Errorf(dc.Denied, op, "", "only a node's daemon may do that")
	}
	return t, uint64(p.Node), err
}

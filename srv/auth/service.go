package auth

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"missingos/srv/auth/cache"
	"missingos/srv/auth/internal/provider"
	"missingos/srv/dc"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/work"
	"missingos/srv/dcpb"
	"missingos/srv/guard"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/meta"
)

// confirmFor is how long one confirmation of the leadership serves heartbeats, and how long they wait for one.
const confirmFor = time.Second

// Config is what the service needs. All but Cluster is optional.
type Config struct {
	Cluster string
	// Formats says which commands and fields the cluster may use yet. Default: all.
	Formats dc.Formats
	// Format012 and Format013 restrict Formats further. New code sets only Formats.
	Format012, Format013 dc.Gate
	Audit                func(dc.AuditEvent)
	Standing             guard.Standing
	// Now is the time that goes into the certificates of jobs, and by which ID tokens expire.
	Now func() time.Time
	// Trees lists the directories below /dc, which the paths of a policy must begin with.
	Trees func() []string
	// Placed asks the leader of jobs what runs on some nodes. Without it no job gets a secret or a certificate.
	Placed func(ctx context.Context, nodes ...dc.NodeID) ([]*work.Placed, error)
	// Dependents asks it for the first jobs that the removal of a user would stop, and how many others there are.
	Dependents func(ctx context.Context, uid uint32) (names []string, more int, _ error)
}

// Service serves /dc/auth while this node leads the meta group.
type Service struct {
	dcpb.UnimplementedAuthServer
	cfg      Config
	provider *provider.Client

	mu     sync.Mutex
	leader *leader              // nil unless this node leads
	epoch  uint64               // rises with each change of users, groups, policy or mode
	logins map[dc.NodeID]uint64 // how often the logins of a node have changed
}

// A leader is this node's time as the leader of meta.
type leader struct {
	replica replica.Replica
	// base makes this leader's versions of logins differ from those of all others.
	base       uint64
	version    atomic.Pointer[rulesVersion]
	confirmed  atomic.Pointer[time.Time]
	confirming chan struct{} // holds a token while a heartbeat confirms the leadership
	changing   chan struct{} // holds a token from reading the state until a change of it is decided

	accountsMu sync.Mutex
	accounts   *dcpb.AuthAccounts
	accountsOf uint64 // the version of MetaAuth that they were read at
}

type rulesVersion struct{ epoch, version, accounts uint64 }

// New makes the service. It does nothing until it is attached.
func New(cfg Config) *Service {
	cfg.Formats = cfg.Formats.With(dc.Format012, cfg.Format012).With(dc.Format013, cfg.Format013)
	if cfg.Audit == nil {
		cfg.Audit = func(dc.AuditEvent) {}
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Trees == nil {
		cfg.Trees = func() []string { return nil }
	}
	if cfg.Placed == nil {
		cfg.Placed = func(context.Context, ...dc.NodeID) ([]*work.Placed, error) { return nil, nil }
	}
	if cfg.Dependents == nil {
		cfg.Dependents = func(context.Context, uint32) ([]string, int, error) { return nil, 0, nil }
	}
	return &Service{cfg: cfg, provider: provider.New(cfg.Now), logins: map[dc.NodeID]uint64{}}
}

// Attach adds the service to the kind of the meta group.
func (s *Service) Attach(kind replica.Kind) replica.Kind {
	inner := kind
	kind.Lead = func(ctx context.Context, r replica.Replica) {
		l, end := s.begin(r)
		defer end()
		var repair sync.WaitGroup
		defer repair.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		repair.Go(func() { s.repairMembers(ctx, l) })
		inner.Lead(ctx, r)
	}
	kind.Applied = func(g dc.GroupID, index dc.Index, events []any) {
		s.applied(events)
		inner.Applied(g, index, events)
	}
	kind.Register = func(r grpc.ServiceRegistrar) {
		inner.Register(r)
		dcpb.RegisterAuthServer(r, s)
	}
	return kind
}

func (s *Service) begin(r replica.Replica) (l *leader, end func()) {
	l = &leader{
		replica: r, base: 1 + rand.Uint64()>>1, confirming: make(chan struct{}, 1), changing: make(chan struct{}, 1),
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leader, s.logins = l, map[dc.NodeID]uint64{}
	return l, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.leader == l {
			s.leader = nil
		}
	}
}

func (s *Service) applied(events []any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, event := range events {
		switch e := event.(type) {
		case *command.MetaAuth, storage.Restored:
			s.epoch++
		case *command.MetaLogin:
			s.logins[dc.NodeID(e.Node)]++
			for _, node := range e.WebNodes {
				s.logins[dc.NodeID(node)]++
			}
		case *command.MetaNode:
			if e.State != command.MetaNode_STATE_ACTIVE { // other nodes may have sessions from its links
				s.epoch++
			}
		}
	}
}

// leading returns dc.NotLeader unless this node leads the meta group.
func (s *Service) leading(op string) (*leader, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.leader == nil {
		return nil, dc.Errorf(dc.NotLeader, op, "", "this node does not lead the meta group")
	}
	return s.leader, nil
}

// Heartbeat adds to the reply to a node's heartbeat what tells it whether its rules and logins are current. After an
// error the reply must not be sent: it would say that there are no rules.
func (s *Service) Heartbeat(
	ctx context.Context, node dc.NodeID, hasLogins bool, reply *dcpb.MetaHeartbeatReply,
) error {
	l, err := s.leading("heartbeat")
	if err != nil {
		return err
	}
	reply.AuthConfirmed = hasLogins && l.confirm(ctx) // first, so that the versions are at least as new
	s.mu.Lock()
	epoch := s.epoch
	if hasLogins || s.logins[node] != 0 {
		reply.LoginsVersion = s.loginsVersionLocked(l, node)
	}
	s.mu.Unlock()
	known := l.version.Load()
	if known == nil || known.epoch != epoch {
		known = &rulesVersion{epoch: epoch}
		err := l.replica.Local(func(r storage.Reader) error {
			rules, err := compiled(meta.Auth(r))
			known.version, known.accounts = rules.GetVersion(), l.accountsAt(r).Version
			return err
		})
		if err != nil {
			return err
		}
		l.version.Store(known)
	}
	reply.AuthVersion, reply.AccountsVersion = known.version, known.accounts
	return nil
}

// loginsVersionLocked changes with the node's logins, and with the users and groups that they are resolved by.
func (s *Service) loginsVersionLocked(l *leader, node dc.NodeID) uint64 {
	return l.base + s.epoch + s.logins[node]
}

// confirm tells whether a majority has confirmed this leader within confirmFor. One that is cut off answers heartbeats
// for a while, and must not prolong logins that its successor has ended.
func (l *leader) confirm(ctx context.Context) bool {
	recent := func() bool {
		at := l.confirmed.Load()
		return at != nil && time.Since(*at) < confirmFor
	}
	if recent() {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, confirmFor)
	defer cancel()
	select {
	case l.confirming <- struct{}{}:
		defer func() { <-l.confirming }()
	case <-ctx.Done():
		return false
	}
	if asked := time.Now(); !recent() && l.replica.View(ctx, func(storage.Reader) error { return nil }) == nil {
		l.confirmed.Store(&asked)
	}
	return recent()
}

// Rules gives the compiled policy.
func (s *Service) Rules(ctx context.Context, _ *dcpb.AuthRulesRequest) (rules *dcpb.AuthRules, _ error) {
	l, err := s.leading("read rules")
	if err != nil {
		return nil, err
	}
	err = l.view(ctx, func(r storage.Reader) (err error) {
		rules, err = compiled(meta.Auth(r))
		return err
	})
	return rules, err
}

// view is a linearizable read of a cluster that has its first records, which may set the mode.
func (l *leader) view(ctx context.Context, fn func(storage.Reader) error) error {
	return l.replica.View(ctx, func(r storage.Reader) error {
		if _, ok := meta.Cluster(r); !ok {
			return dc.Errorf(dc.Unavailable, "meta", "", "the cluster is still being created")
		}
		return fn(r)
	})
}

// propose replicates one command. The caller has checked Format012.
func (l *leader) propose(ctx context.Context, id dc.RequestID, c *command.MetaCommand) error {
	c.Version = meta.Version
	body, err := proto.Marshal(c)
	if err != nil {
		return dc.Errorf(dc.Internal, "auth", "", "encode %T: %w", c.Op, err)
	}
	_, err = l.replica.Propose(ctx, id, body)
	return err
}

func compiled(a *command.MetaAuth) (*dcpb.AuthRules, error) {
	rules := &dcpb.AuthRules{}
	if err := proto.Unmarshal(a.Compiled, rules); err != nil {
		return nil, dc.Errorf(dc.Corrupt, "read", "auth/policy", "the compiled rules do not decode: %w", err)
	}
	return rules, nil
}

// rulesOf reads the policy as the replica has it, which may be newer than this node's cache.
func rulesOf(r storage.Reader) (*policy.Rules, error) {
	rules, err := compiled(meta.Auth(r))
	if err != nil {
		return nil, err
	}
	return cache.Compile(rules), nil
}

// authorize asks the policy of r about a path below /dc/auth.
func authorize(r storage.Reader, p dc.Principal, verb dc.Verb, path string) error {
	rules, err := rulesOf(r)
	if err != nil {
		return err
	}
	if d := rules.Decide(p, verb, "auth/"+path, false); !d.Allow {
		return dc.Errorf(dc.Denied, "", "", "%s", d.Why)
	}
	return dc.Authorize(p, dc.VerbUse, "auth/"+path)
}

// audit records an act and its outcome. An attempt that the client repeats on another leader is left out.
func (s *Service) audit(p dc.Principal, act, path string, err error) {
	result := "ok"
	if err != nil {
		if dc.KindOf(err) == dc.NotLeader {
			return
		}
		result = err.Error()
	}
	s.cfg.Audit(dc.AuditEvent{Who: p, Act: act, Path: path, Result: result})
}

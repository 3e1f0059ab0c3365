package cache

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/storage/machine/meta"
)

// startWait is how long after the daemon's start callers wait for the first list of logins.
const startWait = 3 * time.Second

// Config is what a cache needs. Dir, Node and Leader are required.
type Config struct {
	Dir    string // the node's directory
	Node   dc.NodeID
	Worker bool
	Leader Leader
	Now    func() time.Time // the cluster's time
	Audit  func(dc.AuditEvent)
	Log    *slog.Logger
}

// A Cache answers at once and without a quorum. The nil *Cache is mode open without rules.
type Cache struct {
	cfg      Config
	started  time.Time
	current  atomic.Pointer[snapshot]
	wake     chan struct{} // holds a token while Run should fetch
	fetching chan struct{} // holds a token during a fetch; taken before mu

	names                    atomic.Pointer[names]
	wakeNames, fetchingNames chan struct{} // like wake and fetching
	newNames                 chan struct{}

	mu      sync.Mutex // orders the writers of current
	timer   *time.Timer
	behind  bool // a fetch has begun and not succeeded
	unsaved bool // the file lacks the current rules
}

// A snapshot is all that decisions depend on. It is replaced, never changed.
type snapshot struct {
	generation uint64
	changed    chan struct{} // closed when the generation changes

	rules        *policy.Rules
	rulesVersion uint64
	protocols    []*dcpb.AuthProtocol
	provider     account.Provider

	logins        map[uint32]login  // by local uid; nil until they have been fetched
	sessions      map[string]login  // of the web listener, by the hashes of their tokens
	sessionHashes map[uint64]string // by the ids of the sessions
	loginsVersion uint64
	confirmed     time.Time // when the last request was sent whose answer confirmed the logins
	stale         bool      // that is more than dc.LoginLease ago
}

func (s *snapshot) hasLogins() bool { return len(s.logins)+len(s.sessions) > 0 }

type login struct {
	principal dc.Principal
	expires   time.Time
}

var (
	believed  = &dc.Delegation{Believed: true}
	anonymous = &dc.Delegation{Anonymous: true}
	empty     = &snapshot{}
)

// Open makes a cache with the rules of the node's last run. The caller runs [Cache.Run].
func Open(cfg Config) *Cache {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Audit == nil {
		cfg.Audit = func(dc.AuditEvent) {}
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	c := &Cache{cfg: cfg, started: time.Now(), wake: make(chan struct{}, 1), fetching: make(chan struct{}, 1)}
	s := &snapshot{changed: make(chan struct{})}
	if stored, err := ReadFile(cfg.Dir); err != nil {
		cfg.Log.Error("users are refused until this node has fetched the policy again", "err", err)
		s.rules, s.rulesVersion = lostRules(), unknownVersion
	} else {
		s.rules, s.rulesVersion, s.protocols = Compile(stored), stored.GetVersion(), stored.GetProtocols()
		s.provider = providerOf(stored)
	}
	c.current.Store(s)
	c.openNames()
	return c
}

func (c *Cache) load() *snapshot {
	if c == nil {
		return empty
	}
	return c.current.Load()
}

// Rules returns the present policy. The pointer changes only when the rules do.
func (c *Cache) Rules() *policy.Rules { return c.load().rules }

// Generation changes with the rules, the logins, their expiry and their staleness.
func (c *Cache) Generation() uint64 { return c.load().generation }

// Changed returns a channel that is closed when the generation changes.
func (c *Cache) Changed() <-chan struct{} { return c.load().changed }

// Protocol returns the revision of the settings of a foreign protocol while that is on, and otherwise 0. It changes
// with the rules.
func (c *Cache) Protocol(name string) uint64 {
	for _, p := range c.load().protocols {
		if p.Name == name && p.On {
			return p.Revision
		}
	}
	return 0
}

// Provider returns the cluster's OpenID Connect provider. It changes with the rules.
func (c *Cache) Provider() account.Provider { return c.load().provider }

func providerOf(rules *dcpb.AuthRules) account.Provider {
	p := account.Provider{Issuer: rules.GetOidcIssuer(), Client: rules.GetOidcClient()}
	return p.WithOptions(rules.GetOidcOptions())
}

// HasLogins tells whether somebody is logged in on this node.
func (c *Cache) HasLogins() bool { return c.load().hasLogins() }

// needsLogins tells whether local callers are anonymous without a login.
func (c *Cache) needsLogins(s *snapshot) bool { return c.cfg.Worker || s.rules.Enforce() }

// Identify says who a local caller is, given the uid and gid that the kernel names. Groups are nil in the result unless
// they come from a user's record. The principal of a task or of the web listener keeps its identity.
func (c *Cache) Identify(p dc.Principal) dc.Principal {
	if c == nil {
		return p
	}
	s := c.load()
	strict := c.needsLogins(s)
	if p.Job != "" {
		return identifyTask(p, strict)
	}
	if p.Via != nil && p.Via.Web {
		return p
	}
	if strict && s.logins == nil {
		s = c.awaitLogins(s)
	}
	l, ok := s.logins[p.UID]
	switch {
	case ok && c.cfg.Now().Before(l.expires):
		if p.Via = l.principal.Via; strict || p.Via.Unchecked {
			p.UID, p.GID, p.Groups = l.principal.UID, l.principal.GID, l.principal.Groups
		}
	case strict:
		p.Via = anonymous
	default:
		p.Via = believed
	}
	return p
}

// WebSession gives the present rights of a session of this node's web listener, by the hash of its token. It is not
// confirmed if the leader of meta has not vouched for it within dc.LoginLease. The error is of kind dc.Denied, or
// dc.Unavailable if the node does not know its sessions yet.
func (c *Cache) WebSession(ctx context.Context, hash []byte) (p dc.Principal, confirmed bool, _ error) {
	if c.load().sessions == nil { // heartbeats do not announce them in a cluster that has never had a user
		ctx, cancel := context.WithTimeout(ctx, startWait)
		defer cancel()
		_ = c.Refresh(ctx) // a failure shows below
	}
	s := c.load()
	switch l, ok := s.sessions[string(hash)]; {
	case s.sessions == nil:
		return p, false, dc.Errorf(dc.Unavailable, "", "", "the daemon has not reached the leader of the meta group "+
			"since it started, so it knows no sessions")
	case ok && c.cfg.Now().Before(l.expires):
		return l.principal, time.Since(s.confirmed) < dc.LoginLease, nil
	}
	return p, false, dc.Errorf(dc.Denied, "", "", "the session has ended, or is that of another node; sign in again")
}

// identifyTask keeps a task of root from being root of the cluster where logins are needed, also if it began in
// mode open.
func identifyTask(p dc.Principal, strict bool) dc.Principal {
	if !strict || p.UID != 0 || !p.Privileged() {
		return p
	}
	var v dc.Delegation
	if p.Via != nil {
		v = *p.Via
	}
	v.Believed, v.Admin = false, false
	p.Via = &v
	return p
}

// awaitLogins keeps a daemon that has just started from taking users who are logged in for anonymous.
func (c *Cache) awaitLogins(s *snapshot) *snapshot {
	for s.logins == nil && time.Since(c.started) < startWait {
		select {
		case <-s.changed:
		case <-time.After(startWait - time.Since(c.started)):
		}
		s = c.load()
	}
	return s
}

// Authorize checks that p's login still holds and that the policy allows the request. It audits a refusal. The error
// is of kind dc.Denied, or dc.Unavailable if this node could not confirm its logins for dc.LoginLease. A login on
// another node is taken as it is: the guard has verified it.
func (c *Cache) Authorize(p dc.Principal, verb dc.Verb, path string) error {
	return c.authorize(p, verb, path, false)
}

// AuthorizeBelow is Authorize for all that is under path.
func (c *Cache) AuthorizeBelow(p dc.Principal, verb dc.Verb, path string) error {
	return c.authorize(p, verb, path, true)
}

// Administers tells whether the rules give p admin on a path. It audits nothing, and does not check p's login.
func (c *Cache) Administers(p dc.Principal, path string) bool {
	return c.Rules().Decide(p, dc.VerbAdmin, path, false).Allow
}

// Audit records an act in this node's audit.
func (c *Cache) Audit(e dc.AuditEvent) {
	if c != nil {
		c.cfg.Audit(e)
	}
}

// HasDisabled tells whether some user is disabled.
func (c *Cache) HasDisabled() bool { return c.Rules().HasDisabled() }

func (c *Cache) authorize(p dc.Principal, verb dc.Verb, path string, below bool) error {
	if c == nil || p.Node == 0 {
		return dc.Authorize(p, verb, path)
	}
	s := c.load()
	why := ""
	if p.Via != nil && meta.LoginNode(p.Via.Login) == c.cfg.Node && !policy.Public(verb, path, below) {
		if !c.holds(s, p) {
			why = "the login of " + p.Via.User + " has ended or changed; run `dcctl login`, and open the file again"
		} else if c.needsLogins(s) && time.Since(s.confirmed) >= dc.LoginLease && !observes(verb, path) {
			return dc.Errorf(dc.Unavailable, "", path, "this node could not confirm the login of %s with the "+
				"leader of the meta group for %s (see `dcctl status`)", p.Via.User, dc.LoginLease)
		}
	}
	if why == "" {
		d := s.rules.Decide(p, verb, path, below)
		if why = d.Why; d.Allow {
			return nil
		}
		if s.logins == nil && p.Via == anonymous {
			why += "; the daemon has not reached the leader of the meta group since it started, so it knows no logins"
		}
	}
	if !actsForStranger(p) {
		c.cfg.Audit(dc.AuditEvent{Who: p, Act: string(verb), Path: path, Result: why})
	}
	return dc.Errorf(dc.Denied, "", path, "%s", why)
}

// actsForStranger tells whether p is the S3 endpoint with dc.UnauditedGID. The mount does not always name the job of a
// caller, but outside tasks only root can take that gid.
func actsForStranger(p dc.Principal) bool {
	return p.GID == dc.UnauditedGID && (p.Job == "" || p.Job == "s3") && (p.Via == nil || !p.Via.Worker)
}

// holds tells whether p's login on this node is still recorded, with at least p's rights.
func (c *Cache) holds(s *snapshot, p dc.Principal) bool {
	l, ok := s.loginOf(p)
	if !ok || !c.cfg.Now().Before(l.expires) {
		return false
	}
	now := l.principal.Via
	return now.Login == p.Via.Login && now.Subject == p.Via.Subject && l.principal.UID == p.UID &&
		(now.Admin || !p.Via.Admin)
}

// LoginLeft tells how long it is until p's login on this node expires. It is not above 0 if p has none.
func (c *Cache) LoginLeft(p dc.Principal) time.Duration {
	if c == nil || p.Via == nil {
		return 0
	}
	l, ok := c.load().loginOf(p)
	if !ok || l.principal.Via.Login != p.Via.Login {
		return 0
	}
	return l.expires.Sub(c.cfg.Now())
}

// loginOf finds the login that p would have.
func (s *snapshot) loginOf(p dc.Principal) (l login, ok bool) {
	switch {
	case p.Via.Web:
		l, ok = s.sessions[s.sessionHashes[p.Via.Login]]
	case p.Via.Unchecked:
		l, ok = s.logins[0]
	default:
		l, ok = s.logins[p.UID]
	}
	return l, ok
}

// observes tells the requests by which an outage is examined. They are served until the login expires.
func observes(verb dc.Verb, path string) bool {
	for _, tree := range [...]string{"log", "metrics", "nodes", "proc", "svc", "trace"} {
		if policy.Within(path, tree) {
			return verb == dc.VerbRead || verb == dc.VerbUse
		}
	}
	return false
}

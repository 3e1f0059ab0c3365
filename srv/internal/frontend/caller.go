package frontend

import (
	"context"
	"crypto/x509"
	"errors"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/policy"
	"missingos/srv/dc/retry"
)

const (
	// confirmEvery is how long a caller's rights are used before the leader of meta is asked again.
	confirmEvery = 2 * time.Second
	// confirmTimeout is how long a request waits for that answer while the last one is younger than dc.LoginLease.
	confirmTimeout = time.Second

	// A login takes one of the loginSlots of its user's name, and a refused one keeps it for refusalDelay. That bounds
	// the rate of guesses however many connections make them. The names are hashed to nameBuckets sets of slots.
	loginSlots   = 4
	refusalDelay = 500 * time.Millisecond
	nameBuckets  = 256

	// nobody is the uid in the audit log of a client that is refused.
	nobody = 65534
)

// A Caller is a client that has been authenticated. Connections with the same password share one. It is safe for
// concurrent use.
type Caller struct {
	f          *Frontend
	credential credential
	asking     chan struct{} // holds a token while the leader is asked
	last       atomic.Pointer[verdict]
}

// A credential is a user and the hash of a password or certificate. Both are empty for anonymous clients.
type credential struct{ user, hash string }

// A verdict is an answer of the leader.
type verdict struct {
	principal dc.Principal
	refusal   error
	asked     time.Time     // when the question was sent
	tried     time.Time     // when the last question was sent, which may have had no answer
	rules     *policy.Rules // of this node at that time
}

// logins are the callers of a frontend.
type logins struct {
	seed  maphash.Seed
	slots [nameBuckets]chan struct{}

	mu      sync.Mutex
	callers map[credential]*Caller // only passwords that have been right get in
}

func (l *logins) init() {
	l.seed, l.callers = maphash.MakeSeed(), map[credential]*Caller{}
	for i := range l.slots {
		l.slots[i] = make(chan struct{}, loginSlots)
	}
}

func (l *logins) forgetAll() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.callers)
}

func (l *logins) forget(c credential) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.callers, c)
}

func (f *Frontend) caller(c credential) *Caller {
	f.logins.mu.Lock()
	defer f.logins.mu.Unlock()
	if f.logins.callers[c] == nil {
		f.logins.callers[c] = &Caller{f: f, credential: c, asking: make(chan struct{}, 1)}
	}
	return f.logins.callers[c]
}

// Password authenticates a user with the leader of meta, and audits the outcome. A refusal is of kind dc.Denied, comes
// after a delay, and may be shown to the client.
func (f *Frontend) Password(ctx context.Context, user, password string) (*Caller, error) {
	return f.login(ctx, user, account.PasswordHash(password), refusalDelay, nil)
}

// Certificate is [Frontend.Password] for a client that has proved in a TLS handshake that it has the key of c. The
// common name is the user's. The issuer does not matter, because the hash of c must be registered for that user.
func (f *Frontend) Certificate(ctx context.Context, c *x509.Certificate) (*Caller, error) {
	var refusal error
	if now := f.env.Now(); now.Before(c.NotBefore) || now.After(c.NotAfter) {
		refusal = dc.Errorf(dc.Denied, "", "", "the certificate has expired, or is not valid yet")
	}
	return f.login(ctx, c.Subject.CommonName, account.CertificateHash(c.Raw), 0, refusal) // it cannot be guessed
}

// login asks the leader unless there is a refusal already. A refusal keeps its slot for the time penalty.
func (f *Frontend) login(ctx context.Context, user string, hash []byte, penalty time.Duration, refusal error) (
	_ *Caller, err error,
) {
	if policy.CheckName(user) != nil { // no user has it, and it may be a password or no UTF-8
		user = "?"
	}
	slots := f.logins.slots[maphash.String(f.logins.seed, user)%nameBuckets]
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return nil, dc.Errorf(dc.Unavailable, "", "", "too many logins with that user name are under way")
	}
	c, v := credential{user, string(hash)}, verdict{refusal: refusal}
	if refusal == nil {
		v, err = f.ask(ctx, c, dc.OpTimeout)
	}
	event := dc.AuditEvent{Who: v.principal, Act: "login " + user, Path: "auth/" + account.ProtocolsDir + f.name}
	if v.refusal != nil {
		event.Who = dc.Principal{Node: f.env.Node, UID: nobody, Via: &dc.Delegation{Anonymous: true}}
		event.Result = v.refusal.Error()
		f.env.Audit(event)
		time.AfterFunc(penalty, func() { <-slots }) // also if the client leaves
		retry.Sleep(ctx, refusalDelay)
		return nil, v.refusal
	}
	if <-slots; err != nil {
		return nil, err
	}
	event.Result = "ok with key " + account.PasswordID([]byte(c.hash))
	f.env.Audit(event)
	caller := f.caller(c)
	caller.store(v)
	return caller, nil
}

// Anonymous gives the caller that clients without a password act as, or dc.Denied if there is none.
func (f *Frontend) Anonymous(ctx context.Context) (*Caller, error) {
	c := f.caller(credential{})
	if _, err := c.Principal(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// ask returns an error only if the leader has not decided.
func (f *Frontend) ask(ctx context.Context, c credential, timeout time.Duration) (verdict, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	now := time.Now()
	v := verdict{asked: now, tried: now, rules: f.env.Auth.Rules()}
	var err error
	if v.principal, err = f.auth.Caller(ctx, f.name, c.user, []byte(c.hash)); errors.Is(err, dc.Denied) {
		v.refusal, err = err, nil
	}
	return v, err
}

// Principal gives the caller's present rights, which the services check: no kernel has. It asks the leader of meta at
// most every two seconds. The error is dc.Denied once the password or the user has ended, and dc.Unavailable if the
// leader has not answered for dc.LoginLease.
func (c *Caller) Principal(ctx context.Context) (dc.Principal, error) {
	if v := c.last.Load(); c.usable(v) {
		return v.principal, v.refusal
	}
	select {
	case c.asking <- struct{}{}:
		defer func() { <-c.asking }()
	case <-ctx.Done():
		return dc.Principal{}, dc.Wrap(ctx.Err(), "confirm login", c.credential.user)
	}
	last, timeout := c.last.Load(), dc.OpTimeout
	if c.usable(last) {
		return last.principal, last.refusal
	} else if c.leased(last) && time.Since(last.asked) < dc.LoginLease-confirmTimeout {
		timeout = confirmTimeout
	}
	v, err := c.f.ask(ctx, c.credential, timeout)
	switch {
	case err == nil:
	case ctx.Err() == nil && c.leased(last):
		v = *last
		v.tried = time.Now()
	default:
		return dc.Principal{}, dc.Errorf(dc.Unavailable, "", "",
			"this node cannot confirm the login with the leader of the meta group: %v", err)
	}
	if c.store(v); v.refusal != nil && c.credential.hash != "" {
		c.f.logins.forget(c.credential)
	}
	return v.principal, v.refusal
}

// leased tells whether v may be used while the leader does not answer. New rules may come with a change of the mode or
// of the anonymous user, so they end that.
func (c *Caller) leased(v *verdict) bool {
	return v != nil && time.Since(v.asked) < dc.LoginLease && v.rules == c.f.env.Auth.Rules()
}

func (c *Caller) usable(v *verdict) bool { return c.leased(v) && time.Since(v.tried) < confirmEvery }

// store keeps v unless the answer to a later question has come first.
func (c *Caller) store(v verdict) {
	for {
		old := c.last.Load()
		if old != nil && old.asked.After(v.asked) || c.last.CompareAndSwap(old, &v) {
			return
		}
	}
}

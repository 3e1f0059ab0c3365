package frontend

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/internal/address"
	"missingos/srv/tree"
)

// A Frontend is one protocol on one node.
type Frontend struct {
	// NextProtos are the application protocols that TLS offers, the preferred one first.
	NextProtos []string
	// Prepare, unless it is nil, must succeed before the node listens.
	Prepare func(context.Context) error
	// Floating, unless it is nil, adds the floating addresses to the listener and to its certificate.
	Floating *address.Sockets

	name string
	env  *tree.Env
	auth *authclient.Client

	state     atomic.Pointer[dcpb.ListenerState] // replaced, never changed
	logins    logins
	endpoints endpoints
}

// A session is the time during which the node listens with one set of settings.
type session struct {
	settings account.Protocol
	port     int
	stop     func() // returns when serve has
}

// New makes the frontend of a protocol in account.Protocols. The tree registers it with a [Service].
func New(name string, env *tree.Env) *Frontend {
	f := &Frontend{name: name, env: env, auth: newAuthClient(env)}
	f.state.Store(&dcpb.ListenerState{})
	f.logins.init()
	f.endpoints.asking = make(chan struct{}, 1)
	return f
}

// Name is that of the protocol.
func (f *Frontend) Name() string { return f.name }

// Port tells whether the protocol is on, and at which port this node listens. That is 0 while it does not.
func (f *Frontend) Port() (port int, on bool) {
	return int(f.state.Load().Port), f.env.Auth.Protocol(f.name) != 0
}

func newAuthClient(env *tree.Env) *authclient.Client {
	c := authclient.New(env.Client)
	c.Formats = env.Gates()
	return c
}

// Run calls serve while the protocol is on, until ctx ends. The listener has TLS applied. When the protocol is stopped
// or changed, serve's ctx ends and the listener is closed; serve must then close its connections and return. On a
// worker, Run does nothing.
func (f *Frontend) Run(ctx context.Context, serve func(ctx context.Context, l net.Listener)) {
	if f.env.Worker {
		return
	}
	r := runner{Frontend: f, serve: serve}
	defer r.end()
	backoff := retry.Backoff{First: 200 * time.Millisecond, Max: 15 * time.Second}
	var again <-chan time.Time // set after a failure
	for seen, due := uint64(0), false; ctx.Err() == nil; {
		changed := f.env.Auth.Changed()
		if revision := f.env.Auth.Protocol(f.name); revision != seen || due {
			if revision != seen {
				backoff.Reset()
			}
			seen, due, again = revision, false, nil
			if !r.apply(ctx, revision) {
				again = time.After(backoff.Next())
			}
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-again:
			due = true
		}
	}
}

// A runner is the state of [Frontend.Run].
type runner struct {
	*Frontend
	serve   func(context.Context, net.Listener)
	current *session // nil unless the node listens
}

// apply brings the listener in line with the settings, whose revision is 0 if the protocol is off. It returns false if
// it must be tried again.
func (r *runner) apply(ctx context.Context, revision uint64) bool {
	fetching, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	var settings account.Protocol
	var key []byte
	var err error
	if revision != 0 {
		settings, key, err = r.fetch(fetching)
	}
	if err != nil || !settings.On || r.current != nil && !sameListener(r.current.settings, settings) {
		r.end()
	}
	if err == nil && settings.On && r.current == nil {
		if r.Prepare != nil {
			err = r.Prepare(fetching)
		}
		if err == nil {
			err = r.begin(ctx, settings, key)
		}
	}
	unattended.Listeners.Report(ctx, r.env.Log, "listen for "+r.name, err)
	state := &dcpb.ListenerState{Revision: settings.Revision}
	if err != nil {
		state.Problem = err.Error()
	} else if r.current != nil {
		state.Port = uint32(r.current.port)
	}
	if r.state.Swap(state).Problem != state.Problem && err != nil && ctx.Err() == nil {
		r.env.Log.Warn("cannot listen", "protocol", r.name, "err", err)
	}
	return err == nil
}

func sameListener(a, b account.Protocol) bool {
	return a.Equal(b.Listen) && string(a.Authority) == string(b.Authority)
}

// fetch reads the settings, and with TLS the key of the authority. After an error that may pass, the settings are
// empty, so that the node does not count as having failed with them.
func (r *runner) fetch(ctx context.Context) (settings account.Protocol, key []byte, err error) {
	if err := r.env.Gates().Check(dc.Format013); err != nil { // the rules have come before the map that opens the gate
		return settings, nil, err
	}
	if settings, err = r.auth.Protocol(ctx, r.name); err != nil || !settings.On || !settings.TLS {
		return settings, nil, err
	}
	switch key, err = r.auth.Seal(ctx, settings.SealedKey, true); {
	case err == nil:
		return settings, key, nil
	case dc.KindOf(err) == dc.NotFound:
		return settings, nil, dc.Errorf(dc.NotFound, "", "", "the key of the certificate authority is lost, because "+
			"the backup was made without --encrypt-to; `dcctl %s start` makes a new authority", r.name)
	}
	return account.Protocol{}, nil, err
}

func (r *runner) begin(ctx context.Context, settings account.Protocol, key []byte) error {
	l, err := r.listen(settings, key)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var serving sync.WaitGroup
	r.current = &session{settings: settings, port: l.Addr().(*net.TCPAddr).Port, stop: func() {
		cancel()
		_ = l.Close() // serve may have closed it
		serving.Wait()
	}}
	r.state.Store(&dcpb.ListenerState{Revision: settings.Revision, Port: uint32(r.current.port)})
	r.env.Log.Info("listening", "protocol", r.name, "address", l.Addr().String(), "tls", settings.TLS)
	serving.Go(func() { r.serve(ctx, l) })
	return nil
}

func (r *runner) end() {
	if r.current == nil {
		return
	}
	r.current.stop()
	r.current = nil
	r.logins.forgetAll()
	r.state.Store(&dcpb.ListenerState{})
	r.env.Log.Info("stopped listening", "protocol", r.name)
}

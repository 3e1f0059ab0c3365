package web

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"time"

	"golang.org/x/sync/semaphore"

	"missingos/srv/dc"
	"missingos/srv/dc/account"
)

const (
	headerTimeout = 10 * time.Second
	idleTimeout   = 60 * time.Second
	writeTimeout  = RequestTimeout + 10*time.Second // leaves time to report that the request has timed out
	queueTimeout  = 2 * time.Second                 // how long a request waits for one of MaxRequests to end
	closeGrace    = 500 * time.Millisecond          // how long Close lets cancelled requests send their answers
)

// Site is what a Server serves.
type Site struct {
	Node dc.NodeID
	// Worker makes all callers anonymous. A worker speaks only for the users that are logged in on it.
	Worker bool
	Log    *slog.Logger
	// Ready returns nil if the node can serve requests that need a quorum, and otherwise why not. It does not block.
	Ready func() error
	// Page serves the page's files, at / and below /assets/.
	Page http.HandlerFunc
	// Handler gets all requests but those for the health checks and the page's files. The caller's principal is in the
	// request's context.
	Handler http.Handler
	// Users and Sessions let users sign in. Both are nil on a worker.
	Users    Users
	Sessions Sessions
	// Provider and CodeFlows, if set, add signing in at an OpenID Connect provider.
	Provider  func() account.Provider
	CodeFlows CodeFlows
	// Observes tells the paths by which an outage is examined. Only they serve a session that cannot be confirmed.
	Observes func(path string) bool
}

// Server is an open listener.
type Server struct {
	cfg    Config
	site   Site
	lis    net.Listener
	http   *http.Server
	cancel context.CancelFunc
	conns  connections
	cert   *certificate // nil without TLS

	// Callers with the token, those with a session and the others cannot take each other's slots.
	rootSlots, userSlots, nobodySlots *semaphore.Weighted
}

type lifeKey struct{}

// Detach gives a request a context that lasts when its caller goes away, but ends with Close and after a timeout.
func Detach(request context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(request), timeout)
	life, ok := request.Value(lifeKey{}).(context.Context)
	if !ok {
		return ctx, cancel
	}
	stop := context.AfterFunc(life, cancel)
	return ctx, func() { stop(); cancel() }
}

// Listen opens the listener. Connections wait until Serve is called.
func Listen(cfg Config, site Site) (*Server, error) {
	lis, err := cfg.listen()
	if err != nil {
		return nil, err
	}
	var cert *certificate
	if cfg.CertFile != "" {
		if cert, err = newCertificate(cfg, site.Log); err != nil {
			_ = lis.Close()
			return nil, err
		}
		lis = tls.NewListener(lis, cert.tlsConfig())
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{
		cfg: cfg, site: site, lis: lis, cancel: cancel, conns: connections{open: map[net.Conn]*connection{}},
		rootSlots: semaphore.NewWeighted(MaxRequests), nobodySlots: semaphore.NewWeighted(MaxRequests),
		userSlots: semaphore.NewWeighted(MaxRequests), cert: cert,
	}
	s.http = &http.Server{
		Handler:           s.routes(),
		BaseContext:       func(net.Listener) context.Context { return context.WithValue(ctx, lifeKey{}, ctx) },
		ConnContext:       s.conns.add,
		ConnState:         s.conns.changed,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       RequestTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    MaxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(quietHandshakes{site.Log.Handler()}, slog.LevelWarn),
	}
	return s, nil
}

func (c Config) listen() (net.Listener, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	lis := c.Listener
	if lis == nil {
		var err error
		if lis, err = net.Listen("tcp", c.Address); err != nil {
			return nil, dc.Errorf(dc.Busy, "serve --web", c.Address, "%w", err)
		}
	}
	// Validate has trusted the name "localhost".
	if tcp, ok := lis.Addr().(*net.TCPAddr); c.needsLoopback() && (!ok || !tcp.IP.IsLoopback()) {
		_ = lis.Close()
		return nil, errNeedsToken(lis.Addr().String())
	}
	return lis, nil
}

// Addr is the address that the server listens on.
func (s *Server) Addr() net.Addr { return s.lis.Addr() }

// URL is where a browser finds the listener. nodeAddress is the host:port that other nodes dial.
func (s *Server) URL(nodeAddress string) string {
	bound, port, _ := net.SplitHostPort(s.Addr().String())
	host, _, _ := net.SplitHostPort(s.cfg.Address)
	if ip, err := netip.ParseAddr(bound); err == nil && ip.IsUnspecified() {
		host, _, _ = net.SplitHostPort(nodeAddress)
	}
	if host = cmp.Or(host, bound); s.cert == nil {
		return "http://" + net.JoinHostPort(host, port)
	}
	return "https://" + net.JoinHostPort(s.cert.hostFor(host), port)
}

// Serve answers requests until Close.
func (s *Server) Serve() {
	s.site.Log.Info("web", "address", s.Addr().String())
	if err := s.http.Serve(s.lis); !errors.Is(err, http.ErrServerClosed) {
		s.site.Log.Error("the web listener has failed; restart the daemon to get it back", "err", err)
	}
}

// Close cancels the running requests, closes all connections, and waits for the handlers until ctx ends.
func (s *Server) Close(ctx context.Context) error {
	s.cancel()
	grace, cancel := context.WithTimeout(ctx, closeGrace)
	defer cancel()
	if s.http.Shutdown(grace) != nil {
		_ = s.http.Close() // its only error is from the listener, which Shutdown has closed
	}
	_ = s.lis.Close() // in case Serve was never called
	for _, slots := range []*semaphore.Weighted{s.rootSlots, s.userSlots, s.nobodySlots} {
		if !slots.TryAcquire(MaxRequests) && slots.Acquire(ctx, MaxRequests) != nil {
			return dc.Errorf(dc.Unavailable, "close", "the web listener", "a request is still running")
		}
		slots.Release(MaxRequests)
	}
	return nil
}

// routes serves the health checks, the page's files and the steps of signing in to everybody and under any host name.
// They hold no data of users, load balancers must reach the first, and the others are how a caller gets further.
func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", s.serveReady)
	mux.HandleFunc("GET /{$}", s.site.Page)
	mux.HandleFunc("GET /assets/", s.site.Page)
	mux.HandleFunc("GET /signin", s.serveWays)
	mux.HandleFunc("POST /signin/link", signInStep(s, s.useLink))
	if s.site.CodeFlows != nil {
		mux.HandleFunc("POST /signin/provider", signInStep(s, s.beginCodeFlow))
		mux.HandleFunc("POST /signin/code", signInStep(s, s.finishCodeFlow))
	}
	mux.HandleFunc("POST /signout", signInStep(s, s.signOut))
	mux.HandleFunc("/", s.serveGuarded)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		setSecurityHeaders(w.Header())
		mux.ServeHTTP(w, r)
	})
}

func (s *Server) serveReady(w http.ResponseWriter, _ *http.Request) {
	if err := s.site.Ready(); err != nil {
		http.Error(w, "not ready: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

// serveGuarded is the only way to the site's handler.
func (s *Server) serveGuarded(w http.ResponseWriter, r *http.Request) {
	if who, refused := s.authenticate(r); refused != nil {
		refused.write(w)
	} else {
		s.serveAs(who, s.site.Handler, w, r)
	}
}

// serveAs runs a handler for a caller, within the limits.
func (s *Server) serveAs(who dc.Principal, handler http.Handler, w http.ResponseWriter, r *http.Request) {
	if r.ContentLength > MaxBodyBytes {
		http.Error(w, fmt.Sprintf("the body exceeds the limit of %d bytes", MaxBodyBytes),
			http.StatusRequestEntityTooLarge)
		return
	}
	slots := s.nobodySlots
	if who.SignedIn() {
		slots = s.userSlots
	} else if who.UID == 0 {
		slots = s.rootSlots
	}
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(r.Context(), who), RequestTimeout)
	defer cancel()
	queued, cancelQueued := context.WithTimeout(ctx, queueTimeout)
	defer cancelQueued()
	if slots.Acquire(queued, 1) != nil {
		w.Header().Set("Retry-After", "1")
		http.Error(w, "the node has too many requests running; try again", http.StatusServiceUnavailable)
		return
	}
	defer slots.Release(1)
	s.conns.setRunning(ctx, true)
	defer s.conns.setRunning(ctx, false)
	r = r.WithContext(ctx)
	r.Body = http.MaxBytesReader(w, r.Body, MaxBodyBytes)
	handler.ServeHTTP(w, r)
}

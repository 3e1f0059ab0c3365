package web

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"golang.org/x/sync/semaphore"

	"missingos/srv/dc"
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
}

// Server is an open listener.
type Server struct {
	cfg    Config
	site   Site
	lis    net.Listener
	http   *http.Server
	cancel context.CancelFunc
	conns  connections

	// Callers without the token cannot take the slots of those who have it.
	rootSlots, nobodySlots *semaphore.Weighted
}

// Listen opens the listener. Connections wait until Serve is called.
func Listen(cfg Config, site Site) (*Server, error) {
	lis, err := cfg.listen()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s := &Server{
		cfg: cfg, site: site, lis: lis, cancel: cancel, conns: connections{open: map[net.Conn]*connection{}},
		rootSlots: semaphore.NewWeighted(MaxRequests), nobodySlots: semaphore.NewWeighted(MaxRequests),
	}
	s.http = &http.Server{
		Handler:           s.routes(),
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ConnContext:       s.conns.add,
		ConnState:         s.conns.changed,
		ReadHeaderTimeout: headerTimeout,
		ReadTimeout:       RequestTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    MaxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(site.Log.Handler(), slog.LevelWarn),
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
	if tcp, ok := lis.Addr().(*net.TCPAddr); c.Token == "" && (!ok || !tcp.IP.IsLoopback()) {
		_ = lis.Close()
		return nil, errNeedsToken(lis.Addr().String())
	}
	return lis, nil
}

// Addr is the address that the server listens on.
func (s *Server) Addr() net.Addr { return s.lis.Addr() }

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
	for _, slots := range []*semaphore.Weighted{s.rootSlots, s.nobodySlots} {
		if !slots.TryAcquire(MaxRequests) && slots.Acquire(ctx, MaxRequests) != nil {
			return dc.Errorf(dc.Unavailable, "close", "the web listener", "a request is still running")
		}
		slots.Release(MaxRequests)
	}
	return nil
}

// routes serves the health checks and the page's files to everybody and under any host name. They hold no data of
// users, load balancers must reach the former, and the latter contain the form that asks for the token.
func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", s.serveReady)
	mux.HandleFunc("GET /{$}", s.site.Page)
	mux.HandleFunc("GET /assets/", s.site.Page)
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
	root, refused := s.cfg.authenticate(r)
	if refused != nil {
		if refused.status == http.StatusUnauthorized {
			// After a challenge for Basic, a browser would store the token and add it to requests by itself.
			w.Header().Set("WWW-Authenticate", `Bearer realm="dcd"`)
		}
		http.Error(w, refused.reason, refused.status)
		return
	}
	if r.ContentLength > MaxBodyBytes {
		http.Error(w, fmt.Sprintf("the body exceeds the limit of %d bytes", MaxBodyBytes),
			http.StatusRequestEntityTooLarge)
		return
	}
	who, slots := dc.Principal{UID: Nobody, GID: Nobody, Node: s.site.Node, Command: "web"}, s.nobodySlots
	if root {
		who.UID, who.GID, slots = 0, 0, s.rootSlots
	}
	who.Via = &dc.Delegation{Web: true, Subject: who.UID, Anonymous: s.site.Worker}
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
	s.site.Handler.ServeHTTP(w, r)
}

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/privilege"
)

// Limits of the ingress on one node.
const (
	MaxConnections = 16384    // of clients; more wait to be accepted
	MaxRequests    = 4096     // that are under way; more get 503
	MaxHeaderBytes = 64 << 10 // of a request, and of a response
)

const (
	headerTimeout = 10 * time.Second // for a client's TLS handshake, and for the header of its request
	idleTimeout   = 75 * time.Second // between a client's requests
	stallTimeout  = time.Minute      // without progress of a body, in either direction

	// A server that is told to stop goes on for up to drainTimeout while it has long requests, because its successor
	// starts only after it. Then it accepts no more, and gives the rest lastTimeout.
	drainTimeout, lastTimeout = 20 * time.Second, 10 * time.Second
	longRequest               = 500 * time.Millisecond

	// A client's connection of HTTP/2 has up to maxStreams requests. The window of each grows to 1 MiB. With the
	// default for the connection, which is the same, one body that its task does not read would stop all others.
	maxStreams, connectionWindowBytes = 250, 2 << 20

	// The job's limit is 1 GiB. The heap is small, so collecting less often costs little.
	memoryLimit, gcPercent = 800 << 20, 400
)

// serve is the process that reads from the network.
func serve(o options) error {
	signal.Ignore(os.Interrupt, syscall.SIGTERM)
	_ = os.WriteFile("/proc/self/comm", []byte("dc-ingress"), 0) // otherwise ps shows it as exe
	if err := cmp.Or(privilege.Drop(dc.ContainedRoot+2, 0, 0), privilege.Keep(0)); err != nil {
		return err
	}
	debug.SetMemoryLimit(memoryLimit)
	debug.SetGCPercent(gcPercent)
	var listeners []net.Listener
	for fd := adminFD; fd == adminFD || fd == httpFD || fd == httpsFD && o.tlsPort != 0; fd++ {
		f := os.NewFile(uintptr(fd), "listener")
		l, err := net.FileListener(f)
		if err := cmp.Or(err, f.Close()); err != nil {
			return err
		}
		listeners = append(listeners, l)
	}
	s, err := newServer(o, os.Stdout)
	if err != nil {
		return err
	}
	defer s.log.flush()
	ctx, stop := context.WithCancelCause(context.Background())
	defer stop(nil)
	go func() { stop(s.follow(os.NewFile(updatesFD, "updates"), stop)) }()
	admin := &http.Server{Handler: s.admin(), ReadTimeout: headerTimeout, MaxHeaderBytes: MaxHeaderBytes}
	go func() { stop(admin.Serve(listeners[0])) }()
	s.run(ctx, stop, listeners[1:])
	if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// follow applies updates until the supervisor is gone. They still count while the server drains.
func (s *server) follow(updates io.Reader, stop context.CancelCauseFunc) error {
	for in := json.NewDecoder(updates); ; {
		var u update
		if err := in.Decode(&u); err != nil {
			return fmt.Errorf("the supervisor is gone: %w", err)
		}
		if s.apply(u); u.Stop {
			stop(nil)
		}
	}
}

// run serves HTTP on the first listener and HTTPS on a second, from the first routes on until ctx ends.
func (s *server) run(ctx context.Context, fail context.CancelCauseFunc, listeners []net.Listener) {
	select {
	case <-s.routed:
	case <-ctx.Done():
		return
	}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	web := &http.Server{
		Handler: s, Protocols: &protocols, ErrorLog: log.New(s.log, "", 0), MaxHeaderBytes: MaxHeaderBytes,
		ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: maxStreams, MaxReceiveBufferPerConnection: connectionWindowBytes,
			MaxReceiveBufferPerStream: maxWindowBytes,
			MaxReadFrameSize:          callFrameBytes, // a connection keeps a buffer for its largest frame
		},
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, socketKey{}, c)
		},
	}
	secure := &tls.Config{GetCertificate: s.certificateFor, NextProtos: []string{"h2", "http/1.1"}}
	for i, l := range listeners {
		l = limitedListener{l.(*net.TCPListener), s.connections}
		if i == 1 {
			l = tls.NewListener(l, secure)
		}
		l = windowedListener{l, &s.windowBudget}
		go func() { fail(web.Serve(l)) }() // the first cause stays
	}
	<-ctx.Done()
	s.drain()
	for _, l := range listeners { // the daemon has copies, in which connections wait for the next task
		l.Close()
	}
	// Shutdown would drop the first request of a connection that has just been accepted.
	for end := time.Now().Add(2 * longRequest); time.Now().Before(end); {
		if time.Sleep(10 * time.Millisecond); len(s.connections) == 0 {
			break
		}
	}
	last, cancel := context.WithTimeout(context.Background(), lastTimeout)
	defer cancel()
	_ = web.Shutdown(last)
}

// drain asks clients to close their connections, and waits for a moment without a long request.
func (s *server) drain() {
	s.draining.Store(true)
	var older []*atomic.Int64
	for end := time.Now().Add(drainTimeout); time.Now().Before(end); {
		older = append(older, s.recent.Swap(new(atomic.Int64)))
		time.Sleep(longRequest)
		if !slices.ContainsFunc(older, func(n *atomic.Int64) bool { return n.Load() > 0 }) {
			return
		}
	}
}

// A limitedListener has a token in slots for each open connection.
type limitedListener struct {
	*net.TCPListener
	slots chan struct{}
}

func (l limitedListener) Accept() (net.Conn, error) {
	c, err := l.AcceptTCP()
	if err != nil {
		return nil, err
	}
	l.slots <- struct{}{}
	return &limitedConn{c, sync.OnceFunc(func() { <-l.slots })}, nil
}

type limitedConn struct {
	*net.TCPConn
	release func()
}

func (c *limitedConn) Close() error {
	defer c.release()
	return c.TCPConn.Close()
}

package proxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/pki"
)

// Limits of one task's proxy.
const (
	MaxConnections = 4096 // in each direction; more are reset
	MaxFlows       = 1024 // clients of one published UDP port; a new one replaces the one that was idle longest
	MaxListeners   = 1024 // ports of one service that can be dialled
)

const (
	drainTimeout = time.Minute            // after the task's end, for its peers to take what it has sent
	acceptPause  = 100 * time.Millisecond // after accept has failed for lack of descriptors or memory
	maxReports   = 256                    // that wait for the daemon; more are dropped
	notePeriod   = 10 * time.Second       // in which there is one note on a subject
	maxSubjects  = 32                     // in that period
)

type proxy struct {
	Setup
	control                net.Listener
	ports                  []*net.TCPListener // for Ports, and then for Published
	datagrams              []*net.UDPConn     // for PublishedUDP
	resolvers              []net.PacketConn
	streamResolver         *net.TCPListener // nil without Egress
	held                   *held            // nil without Holds
	task, gateway, outside namespace

	inbound, outbound chan struct{} // a token for each connection
	reports           chan Report
	busy              sync.WaitGroup // TCP listeners and connections
	connecting        sync.WaitGroup // listeners for the task, and its connections that no server has taken yet

	mu       sync.Mutex
	changed  chan struct{} // closed and replaced when one of the fields below has changed
	identity *identity
	peers    Peers
	services map[string]*service // those of peers.Connect, by name
	numbers  map[string]byte     // by name, the last byte of a service's addresses; also of those that were removed
	verdicts map[Placement]verdict
	floating []netip.Addr
	daemon   net.Conn // nil while there is none
	ended    bool     // the task has
	noted    map[string]bool
	notedAt  time.Time
}

func newProxy(setup Setup) *proxy {
	p := &proxy{
		Setup: setup, inbound: make(chan struct{}, MaxConnections), outbound: make(chan struct{}, MaxConnections),
		reports: make(chan Report, maxReports), changed: make(chan struct{}),
		services: map[string]*service{}, numbers: map[string]byte{}, verdicts: map[Placement]verdict{},
	}
	p.setPeersLocked(Peers{setup.Connect, setup.Accept, setup.Aliases})
	return p
}

func (p *proxy) start() {
	go p.serveDaemons()
	for _, socket := range p.resolvers {
		go p.serveDNS(socket)
	}
	if p.streamResolver != nil {
		p.busy.Go(func() {
			p.accept(p.streamResolver, func(c *net.TCPConn) { p.handle(c, p.outbound, p.answerStream) })
		})
	}
	if p.held != nil {
		go p.serveSYNs()
	}
	for i, port := range p.Ports {
		p.serve(p.ports[i], func(c *net.TCPConn) { p.admit(c, port) })
	}
	for i, port := range p.Published {
		p.serve(p.ports[len(p.Ports)+i], func(c *net.TCPConn) { p.admitPlain(c, port) })
	}
	for i, port := range p.PublishedUDP {
		go p.serveDatagrams(p.datagrams[i], port)
	}
}

// drain is called when the task has ended. Connections that it has made are still passed on: it may have connected,
// written and exited before the proxy had a turn.
func (p *proxy) drain() {
	for _, l := range p.ports {
		l.Close()
	}
	for _, socket := range p.datagrams {
		socket.Close()
	}
	if p.streamResolver != nil {
		p.streamResolver.Close()
	}
	p.change(func() {
		p.ended = true
		for _, s := range p.services {
			for _, l := range s.listeners {
				_ = l.SetDeadline(time.Now())
			}
		}
	})
	done := make(chan struct{})
	go func() {
		p.connecting.Wait()
		p.report(Report{Settled: true})
		p.busy.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-time.After(drainTimeout):
	}
}

// serve handles the connections to a port of the task.
func (p *proxy) serve(l *net.TCPListener, handle func(*net.TCPConn)) {
	p.busy.Go(func() { p.accept(l, func(c *net.TCPConn) { p.handle(c, p.inbound, handle) }) })
}

// serveOutbound forwards the task's connections to a port of a service.
func (p *proxy) serveOutbound(l *net.TCPListener, s *service, port int) {
	p.connecting.Add(1)
	p.busy.Go(func() {
		defer p.connecting.Done()
		p.accept(l, func(c *net.TCPConn) {
			p.connecting.Add(1)
			if !p.handle(c, p.outbound, func(c *net.TCPConn) { p.forward(c, s, port, p.connecting.Done) }) {
				p.connecting.Done()
			}
		})
	})
}

// accept returns when the listener is closed, or its deadline has passed and no connection is waiting.
func (p *proxy) accept(l *net.TCPListener, take func(*net.TCPConn)) {
	defer l.Close()
	for {
		c, err := l.AcceptTCP()
		switch expired := errors.Is(err, os.ErrDeadlineExceeded); {
		case err == nil:
			take(c)
		case errors.Is(err, net.ErrClosed), expired && !hasWaiting(l):
			return
		case expired:
			_ = l.SetDeadline(time.Now().Add(acceptPause))
		default:
			p.note("accept", nil, "cannot accept a connection: %v", err)
			time.Sleep(acceptPause)
		}
	}
}

func hasWaiting(l *net.TCPListener) (waiting bool) {
	if raw, err := l.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			waiting = n > 0 || err == unix.EINTR
		})
	}
	return waiting
}

// handle tells whether there was a slot for the connection.
func (p *proxy) handle(c *net.TCPConn, slots chan struct{}, handle func(*net.TCPConn)) bool {
	resetOnClose(c)
	select {
	case slots <- struct{}{}:
		p.busy.Go(func() {
			defer func() { <-slots }()
			defer c.Close()
			handle(c)
		})
		return true
	default:
		p.note("limit", nil, "refused a connection: the task has %d in that direction (MaxConnections)", cap(slots))
		c.Close()
		return false
	}
}

// serveDaemons talks to one daemon after the other.
func (p *proxy) serveDaemons() {
	for {
		c, err := p.control.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(acceptPause)
			continue
		}
		p.change(func() {
			if p.daemon != nil {
				p.daemon.Close()
			}
			p.daemon = c
		})
		go p.talk(c)
	}
}

func (p *proxy) talk(c net.Conn) {
	p.mu.Lock()
	first := Report{PID: os.Getpid(), Peers: new(p.peers)}
	p.mu.Unlock()
	gone := make(chan struct{})
	go func() {
		out := json.NewEncoder(c)
		for r := first; out.Encode(r) == nil; {
			select {
			case r = <-p.reports:
			case <-gone:
				return
			}
		}
	}()
	for in := json.NewDecoder(c); ; {
		var u Update
		if in.Decode(&u) != nil {
			break
		}
		if err := p.apply(u); err != nil {
			p.note("update", nil, "%v", err)
		}
	}
	close(gone)
	c.Close()
	p.change(func() {
		if p.daemon == c {
			p.daemon = nil
		}
	})
}

func (p *proxy) apply(u Update) (err error) {
	p.change(func() {
		switch {
		case u.Credential != nil:
			err = p.setIdentityLocked(u.Credential)
			p.forgetVerdictsLocked()
		case u.Service != nil:
			err = p.setServiceLocked(u.Service)
		case u.Peers != nil:
			p.setPeersLocked(*u.Peers)
		case u.Floating != nil:
			p.floating = u.Floating.All
		case u.Verdict != nil:
			p.setVerdictLocked(*u.Verdict)
		}
	})
	return err
}

// change runs edit under the lock, and wakes those who wait.
func (p *proxy) change(edit func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	edit()
	close(p.changed)
	p.changed = make(chan struct{})
}

// await tells whether holds, which runs under the lock, has become true within the timeout.
func (p *proxy) await(timeout time.Duration, holds func() bool) bool {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for {
		p.mu.Lock()
		ok, changed := holds(), p.changed
		p.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

func (p *proxy) report(r Report) {
	select {
	case p.reports <- r:
	default:
	}
}

// note puts a line into the job's log, unless there has just been one on the subject.
func (p *proxy) note(subject string, refused *pki.Job, format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.notedAt) > notePeriod {
		p.noted, p.notedAt = map[string]bool{}, time.Now()
	}
	if !p.noted[subject] && len(p.noted) < maxSubjects {
		p.noted[subject] = true
		p.report(Report{Note: fmt.Sprintf(format, args...), Refused: refused})
	}
}

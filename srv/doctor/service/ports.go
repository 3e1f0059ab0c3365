package service

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"missingos/srv/dc"
	"missingos/srv/doctor/doctorpb"
	"missingos/srv/tree"
)

// A firewall that rejects a connection looks like a port on which nothing listens. So a node first asks its peer to
// listen on one of the ports of tasks, and then connects to it.

const (
	// maxPortPeers is how many of its peers each node calls, and asks for a port.
	maxPortPeers = 16
	// The two steps together fit into nodeTimeout. The second leaves time to repeat a lost packet.
	openTimeout, dialTimeout = 3 * time.Second, 3 * time.Second
	// portOpenFor is counted from the last request.
	portOpenFor = openTimeout + dialTimeout + time.Second
)

// OpenPort implements doctorpb.NodeServer. All callers share one listener, which neither reads nor writes.
func (s *Service) OpenPort(context.Context, *doctorpb.OpenPortRequest) (*doctorpb.OpenPortReply, error) {
	if s.Tasks == nil {
		return &doctorpb.OpenPortReply{}, nil
	}
	port, err := s.port.open(s.listenLikeTask)
	return &doctorpb.OpenPortReply{Port: uint32(port)}, err
}

// listenLikeTask begins with the highest ports, which agents give to no task. Tasks that release 0.14 has started may
// have them without listening.
func (s *Service) listenLikeTask() (net.Listener, error) {
	host, _, _ := net.SplitHostPort(s.Env.Address)
	if host != "localhost" && !net.ParseIP(host).IsLoopback() {
		host = "" // behind NAT, the node's address is not one of the machine's
	}
	given := map[uint32]bool{}
	for _, p := range s.Tasks.Running() {
		for _, port := range p.Task().Ports {
			given[port] = true
		}
	}
	for port := 1<<16 - 1; port >= dc.FirstDynamicPort; port-- {
		if !given[uint32(port)] {
			l, err := net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(port)))
			if !errors.Is(err, syscall.EADDRINUSE) {
				return l, err
			}
		}
	}
	return nil, dc.Errorf(dc.Busy, "doctor", "", "all ports of tasks are in use")
}

// A trialPort listens until nobody has asked for it for portOpenFor.
type trialPort struct {
	accepting sync.WaitGroup

	mu       sync.Mutex
	listener net.Listener // the latest, which may be closed
	expiry   *time.Timer
	closed   bool
}

func (p *trialPort) open(listen func() (net.Listener, error)) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.closed:
		return 0, dc.Errorf(dc.Unavailable, "doctor", "", "the daemon is stopping")
	case p.listener != nil && p.expiry.Stop():
		p.expiry.Reset(portOpenFor)
	default:
		l, err := listen()
		if err != nil {
			return 0, err
		}
		p.listener, p.expiry = l, time.AfterFunc(portOpenFor, func() { l.Close() })
		p.accepting.Go(func() { hangUpOnAll(l) })
	}
	return p.listener.Addr().(*net.TCPAddr).Port, nil
}

// hangUpOnAll resets each connection. One that lingered in TIME_WAIT could keep a task from binding the port.
func hangUpOnAll(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		_ = c.(*net.TCPConn).SetLinger(0)
		c.Close()
	}
}

func (p *trialPort) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.listener != nil {
		p.expiry.Stop()
		p.listener.Close()
	}
	p.accepting.Wait()
}

type portResults struct {
	tried   uint32
	blocked []*doctorpb.Unreachable
}

// tryPorts leaves out the peers that open no port. Other checks report those that are silent or too old.
func (s *Service) tryPorts(ctx context.Context, peers []tree.Member) (results portResults) {
	var dialing sync.WaitGroup
	var mu sync.Mutex // guards results
	try := func(peer tree.Member, port uint32) {
		host, _, _ := net.SplitHostPort(peer.Address)
		reason := whyBlocked(ctx, net.JoinHostPort(host, strconv.Itoa(int(port))))
		mu.Lock()
		defer mu.Unlock()
		results.tried++
		if reason != "" {
			results.blocked = append(results.blocked, &doctorpb.Unreachable{Node: peer.Name, Address: host, Reason: reason})
		}
	}
	call := tree.Call{
		Method: doctorpb.Node_OpenPort_FullMethodName, Request: &doctorpb.OpenPortRequest{}, Nodes: peers,
		Timeout: openTimeout,
	}
	asNode := dc.WithPrincipal(ctx, dc.System(s.Env.Node))
	tree.Each(asNode, s.Env.Fanout, call, func(peer tree.Member, reply *doctorpb.OpenPortReply) {
		if reply.Port >= dc.FirstDynamicPort {
			dialing.Go(func() { try(peer, reply.Port) })
		}
	})
	dialing.Wait()
	slices.SortFunc(results.blocked, func(a, b *doctorpb.Unreachable) int { return strings.Compare(a.Node, b.Node) })
	return results
}

// whyBlocked is empty if a connection can be made. It does not name the port, so that nodes share a finding.
func whyBlocked(ctx context.Context, address string) string {
	c, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address)
	var errno syscall.Errno
	switch {
	case err == nil:
		c.Close()
		return ""
	case errors.Is(err, syscall.ECONNRESET): // after the handshake; a reset in its place gives ECONNREFUSED
		return ""
	case errors.As(err, &errno):
		return errno.Error()
	}
	return "no answer"
}

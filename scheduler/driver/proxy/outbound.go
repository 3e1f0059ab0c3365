package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"missingos/scheduler/internal/jobname"
	"missingos/srv/pki"
)

const (
	// retryFor is how long a connection looks for a task that takes it. That covers a restart of the server's daemon,
	// in which its tasks are not listed, and a rotation of the authority.
	retryFor   = 5 * time.Second
	retryPause = 250 * time.Millisecond
)

// A service is one of those that the task may connect to. proxy.mu guards the fields from known on.
type service struct {
	item                 string // of connect
	name, owner          string // the owner may be empty
	address, heldAddress netip.Addr

	known     bool                  // the daemon has told of it
	allPorts  bool                  // its tasks expose all ports, or the last ones did
	endpoints map[string][]Endpoint // by the name of their port
	turns     map[string]uint       // likewise: whose turn it is
	portNames map[int]string        // by the numbers that the task may dial
	listeners map[int]*net.TCPListener
}

func newService(item string, number byte) *service {
	owner, name := SplitOwner(item)
	return &service{
		item: item, name: name, owner: owner,
		address: addressIn(ServiceRange, number), heldAddress: addressIn(HeldRange, number),
		turns: map[string]uint{}, listeners: map[int]*net.TCPListener{},
	}
}

// setServiceLocked listens on the ports that a service has now. One without healthy tasks keeps the ports that it had,
// so that connections wait for it.
func (p *proxy) setServiceLocked(update *Service) (err error) {
	s := p.services[update.Name]
	if s == nil {
		return nil
	}
	s.known, s.endpoints = true, map[string][]Endpoint{}
	for _, e := range update.Endpoints {
		s.endpoints[e.PortName] = append(s.endpoints[e.PortName], e)
	}
	if len(update.Endpoints) == 0 || p.ended {
		return nil
	}
	s.portNames, s.allPorts = portNames(update.Endpoints), len(s.endpoints[jobname.AllPorts]) > 0
	maps.DeleteFunc(s.listeners, func(port int, l *net.TCPListener) bool {
		_, wanted := s.portNames[port]
		if !wanted {
			l.Close()
		}
		return !wanted
	})
	for port := range s.portNames {
		if s.listeners[port] == nil {
			err = errors.Join(err, p.listenLocked(s, port))
		}
	}
	return err
}

// portNames gives the numbers by which a service's ports are dialled: those of its spec, and those that /dc/svc lists.
// A number that stands for different ports in two tasks is left out.
func portNames(endpoints []Endpoint) map[int]string {
	names, ambiguous := map[int]string{}, map[int]bool{}
	add := func(port int, name string) {
		if other, taken := names[port]; taken && other != name {
			ambiguous[port] = true
		} else if port != 0 && name != jobname.AllPorts && len(names) < MaxListeners {
			names[port] = name
		}
	}
	for _, e := range endpoints {
		add(e.Port, e.PortName)
	}
	for _, e := range endpoints {
		add(portOf(e.Address), e.PortName)
	}
	for _, e := range endpoints {
		if port := portOf(e.Published); names[port] == "" { // it gives way to a number in the spec's ports
			add(port, e.PortName)
		}
	}
	maps.DeleteFunc(names, func(port int, _ string) bool { return ambiguous[port] })
	return names
}

func portOf(address string) int {
	_, digits, _ := net.SplitHostPort(address)
	port, _ := strconv.Atoi(digits)
	return port
}

func (p *proxy) listenLocked(s *service, port int) error {
	address := netip.AddrPortFrom(s.address, uint16(port)).String()
	l, err := (&net.ListenConfig{Control: p.gateway}).Listen(context.Background(), "tcp4", address)
	if err != nil {
		return fmt.Errorf("%s.svc.dc:%d cannot be reached: %w", s.name, port, err)
	}
	s.listeners[port] = l.(*net.TCPListener)
	p.serveOutbound(s.listeners[port], s, port)
	return nil
}

// forward serves a connection from the task to a port of a service. It calls settled when a server has taken the
// connection, or none will.
func (p *proxy) forward(c *net.TCPConn, s *service, port int, settled func()) {
	settled = sync.OnceFunc(settled)
	defer settled()
	p.mu.Lock()
	portName, ok := s.portNames[port]
	p.mu.Unlock()
	if !ok {
		return
	}
	server, err := p.connect(s, portName, port)
	if err != nil {
		p.note("connect "+s.name, nil, "cannot connect to %s.svc.dc:%d: %v", s.name, port, err)
		return
	}
	settled()
	relay(plainLeg(c), server, resetTimeout)
}

// A refusal is an answer that other tasks of the service would give too.
type refusal string

func (r refusal) Error() string { return string(r) }

// errClosed is the answer of a task that exposes all ports, for one that is not open.
var errClosed = errors.New("nothing listens on that port")

// connect tries the healthy tasks in turn. The number of the port counts only for jobspec.AllPorts.
func (p *proxy) connect(s *service, portName string, port int) (leg, error) {
	last := errors.New("it has no healthy task")
	for deadline := time.Now().Add(retryFor); time.Now().Before(deadline); time.Sleep(retryPause) {
		var all []Endpoint
		var first uint
		p.await(time.Until(deadline), func() bool {
			all, first = s.nextLocked(portName)
			return len(all) > 0
		})
		closed := 0
		for i := range uint(len(all)) {
			e := all[(first+i)%uint(len(all))]
			server, err := p.reach(s, e, port)
			if _, refused := errors.AsType[refusal](err); err == nil || refused {
				return server, err
			}
			if err == errClosed {
				if closed++; closed == len(all) {
					return leg{}, err
				}
			}
			if last = fmt.Errorf("%s: %w", e.Address, err); i > 0 && time.Now().After(deadline) {
				break
			}
		}
	}
	return leg{}, last
}

// nextLocked gives the endpoints of a port, and whose turn it is. Turns begin at random, or clients that make one
// connection each would all choose the same task.
func (s *service) nextLocked(portName string) ([]Endpoint, uint) {
	turn, ok := s.turns[portName]
	if !ok {
		turn = uint(rand.Uint32())
	}
	s.turns[portName] = turn + 1
	return s.endpoints[portName], turn
}

// reach connects to one task.
func (p *proxy) reach(s *service, e Endpoint, port int) (_ leg, err error) {
	var id *identity
	if e.Private {
		if id, err = p.awaitIdentity(); err != nil {
			return leg{}, err
		}
	} else if s.owner != "" {
		return leg{}, refusal("connect names its owner, which only a service with network: private can prove")
	}
	c, err := dial(nil, "tcp", e.Address)
	if err != nil {
		return leg{}, err
	}
	if !e.Private {
		return plainLeg(c), nil
	}
	secure := tls.Client(transport{c}, id.config(func(peer pki.Job) error {
		switch {
		case peer.Name != cmp.Or(e.Job, s.name):
			return fmt.Errorf("job %s answers there", peer.Name)
		case s.owner != "" && !peer.OwnedBy(s.owner):
			return refusal(fmt.Sprintf("its owner is %s, not %s", peer.Owner(), s.owner))
		}
		return nil
	}))
	_ = c.SetDeadline(time.Now().Add(handshakeTimeout))
	if err := requestPort(secure, e, port); err != nil {
		c.Close()
		return leg{}, err
	}
	_ = c.SetDeadline(time.Time{})
	return leg{secure, c}, nil
}

// requestPort returns when the proxy at the other end has reached that port of its task.
func requestPort(secure *tls.Conn, e Endpoint, port int) error {
	if e.PortName == jobname.AllPorts {
		if err := binary.Write(secure, binary.BigEndian, uint16(port)); err != nil {
			return err
		}
	}
	return readStatus(secure)
}

func readStatus(secure *tls.Conn) error {
	var head [2]byte
	if _, err := io.ReadFull(secure, head[:]); err != nil {
		return err
	}
	text := make([]byte, head[1])
	if _, err := io.ReadFull(secure, text); err != nil {
		return err
	}
	switch status(head[0]) {
	case statusConnected:
		return nil
	case statusRefused:
		return refusal(text)
	case statusClosed:
		return errClosed
	}
	return errors.New(string(text))
}

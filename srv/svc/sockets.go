package svc

import (
	"errors"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/srv/dc/handover"
)

// The sockets of DNS stay open over a planned restart, so that queries wait in them. A sandbox's query that was refused
// would go on to the host's servers, which say that the name does not exist.

// Names in the handover.State. Those of sockets get a suffix for the protocol.
const (
	socketsName     = "dns"
	publicSockets   = "dns-public"
	resolverSockets = "dns-resolver"
)

// Sockets are the DNS listeners of a node.
type Sockets struct {
	DNS *DNS
	// Address is that of --dns, or empty.
	Address  string
	Resolver *Resolver

	public *Listener
	// inherited is set while the sockets of the previous daemon are awaited, and earlier is that daemon's Address.
	inherited *handover.State
	earlier   string
}

// Open listens at Address, unless the previous daemon has left sockets. Those arrive with the mount, and are in the way
// until then. It returns where it listens, or "".
func (s *Sockets) Open(from *handover.State) (address string, err error) {
	var ok bool
	if s.earlier, ok = handover.Take[string](from, socketsName); ok {
		s.inherited = from
		return "", nil
	}
	return s.listen()
}

// Start does what Open has put off. It comes after the mount, and before sandboxes are adopted.
func (s *Sockets) Start() (address string, err error) {
	if s.inherited == nil {
		return "", nil
	}
	if s.earlier != s.Address {
		for _, name := range []string{publicSockets, resolverSockets} {
			if tcp, udp, ok := takeSockets(s.inherited, name); ok {
				_, _ = tcp.Close(), udp.Close()
			}
		}
	}
	return s.listen()
}

func (s *Sockets) listen() (address string, err error) {
	if s.Address != "" {
		if s.public, err = s.DNS.listenAgain(s.Address, s.inherited, publicSockets); err != nil {
			return "", err
		}
		address = s.public.Address()
	}
	r := s.Resolver
	r.mu.Lock()
	defer r.mu.Unlock()
	r.shared, r.inherited = s.public != nil && s.public.servesSandboxes(), s.inherited
	return address, nil
}

// Suspend leaves copies of the sockets in next. This daemon goes on answering until Close.
func (s *Sockets) Suspend(next *handover.State) error {
	r := s.Resolver
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.public == nil && r.listener == nil {
		return nil
	}
	if err := handover.Put(next, socketsName, s.Address); err != nil {
		return err
	}
	return errors.Join(s.public.leave(next, publicSockets), r.listener.leave(next, resolverSockets))
}

// Close stops listening.
func (s *Sockets) Close() {
	if s.Resolver.Close(); s.public != nil {
		s.public.Close()
	}
}

func (l *Listener) leave(next *handover.State, name string) error {
	if l == nil {
		return nil
	}
	return errors.Join(
		leaveSocket(next, name+"-tcp", l.tcp.(syscall.Conn)), leaveSocket(next, name+"-udp", l.udp.(syscall.Conn)))
}

func leaveSocket(next *handover.State, name string, socket syscall.Conn) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) {
		var copied int
		if copied, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
			next.PutDescriptor(name, copied)
		}
	})
	return errors.Join(closed, err)
}

// listenAgain is [DNS.Listen], with the sockets of the previous daemon if it has left them.
func (d *DNS) listenAgain(address string, from *handover.State, name string) (*Listener, error) {
	if tcp, udp, ok := takeSockets(from, name); ok {
		return d.serve(tcp, udp)
	}
	return d.Listen(address)
}

// takeSockets returns both sockets, or closes the one that there is.
func takeSockets(from *handover.State, name string) (tcp net.Listener, udp net.PacketConn, ok bool) {
	if fd, ok := from.TakeDescriptor(name + "-tcp"); ok {
		f := os.NewFile(uintptr(fd), name)
		tcp, _ = net.FileListener(f)
		f.Close()
	}
	if fd, ok := from.TakeDescriptor(name + "-udp"); ok {
		f := os.NewFile(uintptr(fd), name)
		udp, _ = net.FilePacketConn(f)
		f.Close()
	}
	switch {
	case tcp != nil && udp == nil:
		tcp.Close()
	case tcp == nil && udp != nil:
		udp.Close()
	}
	return tcp, udp, tcp != nil && udp != nil
}

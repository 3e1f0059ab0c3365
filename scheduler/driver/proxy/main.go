package proxy

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/privilege"
)

// Main is the whole life of a proxy, and gives its exit status.
func Main() int {
	p, err := open()
	if err != nil {
		fmt.Fprintf(os.Stderr, "dc-shim net: dcd starts this for private networks; do not run it by hand (%v)\n", err)
		return 2
	}
	p.start()
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Poll([]unix.PollFd{{Fd: ShimFD, Events: unix.POLLIN}}, -1)
	}
	p.drain()
	return 0
}

// open takes over the descriptors, and gives up the daemon's privileges.
func open() (_ *proxy, err error) {
	var setup Setup
	if err := json.Unmarshal([]byte(os.Getenv(SetupVariable)), &setup); err != nil {
		return nil, fmt.Errorf("%s: %w", SetupVariable, err)
	}
	p := newProxy(setup)
	if p.control, err = inherit(ControlFD, net.FileListener); err != nil {
		return nil, err
	}
	next := FirstPortFD
	for range len(setup.Ports) + len(setup.Published) {
		l, err := inherit(next, net.FileListener)
		if err != nil {
			return nil, err
		}
		p.ports, next = append(p.ports, l.(*net.TCPListener)), next+1
	}
	for range setup.PublishedUDP {
		socket, err := inherit(next, net.FilePacketConn)
		if err != nil {
			return nil, err
		}
		p.datagrams, next = append(p.datagrams, socket.(*net.UDPConn)), next+1
	}
	if p.task, err = enter(TaskFD); err != nil {
		return nil, err
	}
	if setup.HasGateway || len(setup.Connect) > 0 { // a daemon of 0.12 does not set the first
		if err := p.openGateway(next); err != nil {
			return nil, err
		}
	}
	var owner Egress
	if setup.Egress != nil {
		owner = *setup.Egress
	}
	if err := privilege.Drop(dc.ContainedRoot+1, owner.UID, owner.GID); err != nil || setup.Egress == nil {
		return p, err
	}
	p.outside, err = socketThread(func() error { return privilege.OwnFiles(owner.UID, owner.GID) })
	return p, err
}

// openGateway takes the gateway's descriptors. Those that only some tasks have begin at next.
func (p *proxy) openGateway(next int) (err error) {
	if p.gateway, err = enter(GatewayFD); err != nil {
		return err
	}
	if p.Holds {
		if err := unix.SetNonblock(next, true); err != nil {
			return err
		}
		p.held, next = newHeld(os.NewFile(uintptr(next), "syns"), next+1), next+2
	}
	resolvers := []int{ResolverFD}
	if p.LocalResolver {
		resolvers = append(resolvers, next)
	}
	for _, fd := range resolvers {
		c, err := inherit(fd, net.FilePacketConn)
		if err != nil {
			return err
		}
		p.resolvers = append(p.resolvers, c)
	}
	if p.Egress == nil {
		return nil
	}
	address := netip.AddrPortFrom(GatewayAddress, ResolverPort).String()
	l, err := (&net.ListenConfig{Control: p.gateway}).Listen(context.Background(), "tcp4", address)
	if err == nil {
		p.streamResolver = l.(*net.TCPListener)
	}
	return err
}

func inherit[T any](fd int, convert func(*os.File) (T, error)) (T, error) {
	f := os.NewFile(uintptr(fd), "socket")
	defer f.Close()
	return convert(f)
}

// A namespace is a Control function for net.Dialer and net.ListenConfig, which moves their IPv4 socket into a network
// namespace.
type namespace func(network, address string, socket syscall.RawConn) error

// enter leaves a thread in a network namespace, to make sockets there. A socket stays in the namespace in which it was
// made, and entering one takes the privileges that the proxy is about to give up.
func enter(namespaceFD int) (namespace, error) {
	return socketThread(func() error { return unix.Setns(namespaceFD, unix.CLONE_NEWNET) })
}

// socketThread makes sockets on a thread of their own, which prepare has changed.
func socketThread(prepare func() error) (namespace, error) {
	replace, done := make(chan int), make(chan error)
	go func() {
		runtime.LockOSThread()
		done <- prepare()
		for fd := range replace {
			done <- replaceSocket(fd)
		}
	}()
	return func(_, _ string, socket syscall.RawConn) (err error) {
		closed := socket.Control(func(fd uintptr) {
			replace <- int(fd)
			err = <-done
		})
		return cmp.Or(closed, err)
	}, <-done
}

func replaceSocket(old int) error {
	kind, err := unix.GetsockoptInt(old, unix.SOL_SOCKET, unix.SO_TYPE)
	if err != nil {
		return err
	}
	fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if kind == unix.SOCK_STREAM { // UDP sockets with this option could be given the same port
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	}
	return cmp.Or(err, unix.Dup3(fd, old, unix.O_CLOEXEC))
}

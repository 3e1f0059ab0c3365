package proxy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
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
	for i := range setup.Ports {
		l, err := inherit(FirstPortFD+i, net.FileListener)
		if err != nil {
			return nil, err
		}
		p.ports = append(p.ports, l.(*net.TCPListener))
	}
	if p.task, err = enter(TaskFD); err != nil {
		return nil, err
	}
	if len(setup.Connect) > 0 {
		if p.gateway, err = enter(GatewayFD); err != nil {
			return nil, err
		}
		if p.resolver, err = inherit(ResolverFD, net.FilePacketConn); err != nil {
			return nil, err
		}
	}
	return p, dropPrivileges()
}

func inherit[T any](fd int, convert func(*os.File) (T, error)) (T, error) {
	f := os.NewFile(uintptr(fd), "socket")
	defer f.Close()
	return convert(f)
}

// A namespace is a Control function for net.Dialer and net.ListenConfig, which moves their TCP socket into a network
// namespace.
type namespace func(network, address string, socket syscall.RawConn) error

// enter leaves a thread in a network namespace, to make sockets there. A socket stays in the namespace in which it was
// made, and entering one takes the privileges that the proxy is about to give up.
func enter(namespaceFD int) (namespace, error) {
	replace, done := make(chan int), make(chan error)
	go func() {
		runtime.LockOSThread()
		done <- unix.Setns(namespaceFD, unix.CLONE_NEWNET)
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
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return cmp.Or(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Dup3(fd, old, unix.O_CLOEXEC))
}

// dropPrivileges takes an id that no task has. In a container that has only 65,536 ids it takes that of nobody.
func dropPrivileges() error {
	const own, nobody = dc.ContainedRoot + 1, 65534
	become := func(id int) error {
		if err := syscall.Setgid(id); err != nil {
			return err
		}
		return syscall.Setuid(id)
	}
	if err := syscall.Setgroups(nil); err != nil {
		return err
	}
	err := become(own)
	if errors.Is(err, unix.EINVAL) {
		err = become(nobody)
	}
	return cmp.Or(err, unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)) // others with that id must not read the key
}

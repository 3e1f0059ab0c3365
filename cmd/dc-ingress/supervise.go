package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/proxy"
	"missingos/srv/dc/privilege"
)

const (
	// serverVariable is set in the environment of the server.
	serverVariable = "DC_INGRESS_SERVER"
	// daemonTimeout is how long a new task waits for its daemon.
	daemonTimeout = time.Minute
)

// The descriptors that the server is started with.
const (
	updatesFD = 3 + iota
	adminFD
	httpFD
	httpsFD // only with TLS
)

type supervisor struct {
	log       *slog.Logger
	control   *net.UnixListener
	listeners []int    // for HTTP, and for HTTPS
	updates   *os.File // a pipe to the server
	issuer    *issuer  // nil without ACME
}

// supervise returns when the server has ended. Its goroutines end with the process.
func supervise(o options) (err error) {
	stop := make(chan os.Signal, 1)
	s := &supervisor{log: slog.New(slog.NewTextHandler(os.Stderr, nil))}
	if s.control, err = net.ListenUnix("unix", &net.UnixAddr{Name: proxy.IngressSocket}); err != nil {
		return err
	}
	defer s.control.Close()
	if o.acme != "" {
		if s.issuer, err = newIssuer(o, s.log, s.send); err != nil {
			return err
		}
	}
	_ = s.control.SetDeadline(time.Now().Add(daemonTimeout))
	daemon, err := s.acceptDaemon(func(kept []int) error { return s.listen(o, kept) })
	if err != nil {
		return err
	}
	_ = s.control.SetDeadline(time.Time{})
	signal.Notify(stop, os.Interrupt, syscall.SIGTERM)
	server, err := s.startServer(o)
	if err != nil {
		return err
	}
	if err := privilege.Keep(0); err != nil {
		return err
	}
	go s.followDaemons(daemon)
	go func() {
		<-stop
		s.send(update{Stop: true})
	}()
	state, err := server.Wait()
	if err == nil && !state.Success() {
		err = fmt.Errorf("the server has ended: %v", state)
	}
	return err
}

// acceptDaemon takes a connection, and exchanges listeners on it. use may copy those that the daemon has kept.
func (s *supervisor) acceptDaemon(use func(kept []int) error) (*net.UnixConn, error) {
	c, err := s.control.AcceptUnix()
	if err != nil {
		return nil, fmt.Errorf("waiting for dcd, which attends only to root's job ingress: %w", err)
	}
	kept, err := proxy.ReceiveListeners(c)
	if err == nil {
		err = use(kept)
	}
	for _, fd := range kept {
		_ = unix.Close(fd)
	}
	if err == nil {
		err = proxy.SendListeners(c, s.listeners)
	}
	if err != nil {
		c.Close()
	}
	return c, err
}

// listen prefers the listeners of the node's previous task, in which connections may be waiting.
func (s *supervisor) listen(o options, kept []int) error {
	for _, port := range []int{o.port, o.tlsPort} {
		var fd int
		var err error
		switch at := slices.IndexFunc(kept, func(fd int) bool { return portOf(fd) == port }); {
		case port == 0:
			continue
		case at >= 0:
			fd, err = duplicate(uintptr(kept[at]))
		default:
			fd, err = listenOn(proxy.PublicHost(o.address), port)
		}
		if err != nil {
			return err
		}
		s.listeners = append(s.listeners, fd)
	}
	return nil
}

func duplicate(fd uintptr) (int, error) { return unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) }

func portOf(fd int) int {
	switch address, _ := unix.Getsockname(fd); a := address.(type) {
	case *unix.SockaddrInet4:
		return a.Port
	case *unix.SockaddrInet6:
		return a.Port
	}
	return -1
}

// listenOn returns a descriptor. The nodes of a cluster on one machine's loopback share their port.
func listenOn(host string, port int) (fd int, err error) {
	config := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) (err error) {
		if ip := net.ParseIP(host); ip.IsLoopback() {
			_ = c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		}
		return cmp.Or(err, limitUnacknowledged(c, stallTimeout)) // connections inherit it
	}}
	config.SetMultipathTCP(false)
	l, err := config.Listen(context.Background(), "tcp", net.JoinHostPort(host, strconv.Itoa(port)))
	if err != nil {
		return 0, err
	}
	defer l.Close()
	raw, err := l.(*net.TCPListener).SyscallConn()
	if err != nil {
		return 0, err
	}
	closed := raw.Control(func(own uintptr) { fd, err = duplicate(own) })
	return fd, cmp.Or(closed, err)
}

func (s *supervisor) startServer(o options) (*os.Process, error) {
	admin, err := listenOn(o.address, o.adminPort)
	if err != nil {
		return nil, err
	}
	defer unix.Close(admin)
	updates, sender, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer updates.Close()
	s.updates = sender
	files := []uintptr{0, 1, 2, updates.Fd(), uintptr(admin)}
	for _, fd := range s.listeners {
		files = append(files, uintptr(fd))
	}
	attr := &syscall.ProcAttr{Dir: "/", Env: []string{serverVariable + "=1"}, Files: files}
	pid, err := syscall.ForkExec("/proc/self/exe", os.Args, attr)
	if err != nil {
		return nil, err
	}
	return os.FindProcess(pid)
}

// send may be called concurrently: the file keeps writes apart. If the server is gone, this process is about to end.
func (s *supervisor) send(u update) { _ = json.NewEncoder(s.updates).Encode(u) }

// followDaemons passes on the updates of one daemon after the other. In between, the server keeps what it has.
func (s *supervisor) followDaemons(c *net.UnixConn) {
	for {
		for in := json.NewDecoder(c); ; {
			var u proxy.Update
			if in.Decode(&u) != nil {
				break
			}
			if u.Routes != nil && s.issuer != nil {
				s.issuer.follow(u.Routes.All)
			}
			s.send(update{Update: u})
		}
		c.Close()
		for {
			var err error
			if c, err = s.acceptDaemon(func([]int) error { return nil }); err == nil {
				break
			}
			time.Sleep(retryPause)
		}
	}
}

package main

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"missingos/cmd/dc-s3/gateway"
	"missingos/srv/dc/floating"
)

// listenForDaemon makes the socket on which the daemon tells a task the floating addresses. Only root can reach the
// task's working directory. It returns nil for a process that is no task.
func listenForDaemon(log *slog.Logger) *os.File {
	if os.Getenv("DC_JOB") == "" {
		return nil
	}
	_ = os.Remove(floating.TaskSocket) // if it stays, the next call fails
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: floating.TaskSocket})
	var socket *os.File
	if err == nil {
		l.SetUnlinkOnClose(false)
		defer l.Close()
		socket, err = l.File()
	}
	if err != nil {
		log.Warn("this endpoint will not listen at floating addresses", "err", err)
	}
	return socket
}

// floatingAddresses are those at which the server listens besides its node's.
type floatingAddresses struct {
	listener *floating.Listener
	latest   atomic.Pointer[[]netip.Addr]
}

func newFloatingAddresses(base net.Listener) *floatingAddresses {
	return &floatingAddresses{listener: floating.NewListener(base, func(at netip.AddrPort) (net.Listener, error) {
		return gateway.ListenFloating(context.Background(), at)
	})}
}

// names is for gateway.Config.
func (f *floatingAddresses) names() (names []string) {
	if ips := f.latest.Load(); ips != nil {
		for _, ip := range *ips {
			names = append(names, ip.String())
		}
	}
	return names
}

// follow serves one daemon after the other. The addresses stay while there is none. When ctx ends, it hangs up, so that
// the daemon tells the next server.
func (f *floatingAddresses) follow(ctx context.Context, control net.Listener, log *slog.Logger) {
	context.AfterFunc(ctx, func() { _ = control.Close() })
	for ctx.Err() == nil {
		daemon, err := control.Accept()
		if err != nil {
			time.Sleep(restartPause)
			continue
		}
		stop := context.AfterFunc(ctx, func() { _ = daemon.Close() })
		if err := f.read(daemon); err != nil { // the daemon dials again, and repeats the addresses
			log.Warn("cannot listen at a floating address", "err", err)
			time.Sleep(listenPause)
		}
		stop()
		_ = daemon.Close()
	}
}

// read applies each list until the connection ends.
func (f *floatingAddresses) read(daemon net.Conn) error {
	for in := json.NewDecoder(daemon); ; {
		var ips []netip.Addr
		if in.Decode(&ips) != nil {
			return nil
		}
		f.latest.Store(&ips)
		if err := f.listener.Set(ips); err != nil {
			return err
		}
	}
}

// listenPause is the time between two attempts to listen at an address whose port is in use.
const listenPause = 10 * time.Second

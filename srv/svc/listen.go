package svc

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"

	"github.com/miekg/dns"
	"golang.org/x/net/netutil"
)

const (
	// maxQueries and maxConnections bound what a listener serves at once. Further queries get no answer.
	maxQueries     = 1024
	maxConnections = 256
)

// A Listener serves DNS at one address, over UDP and TCP.
type Listener struct {
	address string
	tcp     net.Listener
	udp     net.PacketConn
	servers [2]*dns.Server
	cancel  context.CancelFunc
	serving sync.WaitGroup
}

// Listen serves at a host:port until Close.
func (d *DNS) Listen(address string) (*Listener, error) {
	tcp, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	udp, err := net.ListenPacket("udp", tcp.Addr().String())
	if err != nil {
		return nil, errors.Join(err, tcp.Close())
	}
	return d.serve(tcp, udp)
}

// Serve is [DNS.Listen] with sockets that are open. It takes them over.
func (d *DNS) Serve(tcp net.Listener, udp net.PacketConn) (*Listener, error) {
	return d.serve(tcp, udp)
}

func (d *DNS) serve(tcp net.Listener, udp net.PacketConn) (_ *Listener, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	l := &Listener{address: tcp.Addr().String(), cancel: cancel, tcp: tcp, udp: udp}
	l.servers = [2]*dns.Server{
		{PacketConn: udp, UDPSize: maxUDPBytes},
		{Listener: netutil.LimitListener(tcp, maxConnections)},
	}
	shared := l.servesSandboxes()
	busy := make(chan struct{}, maxQueries)
	for _, s := range l.servers {
		s.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
			select {
			case busy <- struct{}{}:
				defer func() { <-busy }()
				reply := d.Answer(ctx, query, s.PacketConn != nil)
				if from, err := netip.ParseAddrPort(w.RemoteAddr().String()); err == nil && reply.Authoritative {
					reply.RecursionAvailable = reply.RecursionAvailable || shared && from.Addr().IsLoopback()
				}
				_ = w.WriteMsg(reply) // the client asks again
			default:
			}
		})
		// Shutdown does nothing to a server that has not started, so wait for that.
		started := make(chan error, 2)
		s.NotifyStartedFunc = func() { started <- nil }
		l.serving.Go(func() { started <- s.ActivateAndServe() })
		err = errors.Join(err, <-started)
	}
	if err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// Address is the ip:port that it listens at.
func (l *Listener) Address() string { return l.address }

// servesSandboxes tells whether the listener has port 53 of every address, and so also that of the sandboxes' resolver.
func (l *Listener) servesSandboxes() bool {
	a, err := netip.ParseAddrPort(l.address)
	return err == nil && a.Port() == dnsPort && a.Addr().IsUnspecified()
}

// Close closes the sockets and waits for the queries that are being answered.
func (l *Listener) Close() {
	l.cancel()
	for _, s := range l.servers {
		_ = s.Shutdown() // fails only if it has not started
	}
	l.serving.Wait()
}

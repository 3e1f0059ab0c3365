package proxy

import (
	"cmp"
	"errors"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// flowTimeout is how long a client of a UDP port is remembered after the last datagram in either direction.
const flowTimeout = time.Minute

// A datagramRelay serves one published UDP port. Each client has a socket of its own towards the task, which tells
// whom an answer is for.
type datagramRelay struct {
	public *net.UDPConn
	dial   datagramDialer

	mu    sync.Mutex
	flows map[netip.AddrPort]*datagramFlow
}

// A datagramDialer makes the socket towards the task, for a client that has written to the address arrival.
type datagramDialer func(client, arrival netip.Addr) (net.Conn, error)

type datagramFlow struct {
	client netip.AddrPort
	task   net.Conn
	// datagramRelay.mu guards these.
	used    time.Time
	arrival []byte // the control message that makes answers come from the address that the client has used
}

func (p *proxy) serveDatagrams(public *net.UDPConn, port int) {
	r := newDatagramRelay(public, func(client, arrival netip.Addr) (net.Conn, error) {
		c, err := p.dialForClient("udp4", client, arrival, port)
		if err != nil {
			p.note("publish", nil, "dropped a datagram for port %d: %v", port, err)
		}
		return c, err
	})
	r.run()
}

func newDatagramRelay(public *net.UDPConn, dial datagramDialer) *datagramRelay {
	if raw, err := public.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // the first option also covers the IPv4 clients of an IPv6 socket
			if unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1) != nil {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
			}
		})
	}
	return &datagramRelay{public: public, dial: dial, flows: map[netip.AddrPort]*datagramFlow{}}
}

// run returns when the public socket is closed.
func (r *datagramRelay) run() {
	data, control := make([]byte, maxPacketBytes), make([]byte, unix.CmsgSpace(unix.SizeofInet6Pktinfo))
	for {
		n, controlBytes, _, client, err := r.public.ReadMsgUDPAddrPort(data, control)
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(acceptPause)
		} else if f := r.flowOf(client, control[:controlBytes]); f != nil {
			_, _ = f.task.Write(data[:n]) // it may be lost, as on any network
		}
	}
}

// flowOf returns nil if no socket can be made.
func (r *datagramRelay) flowOf(client netip.AddrPort, arrival []byte) *datagramFlow {
	r.mu.Lock()
	defer r.mu.Unlock()
	f := r.flows[client]
	if f == nil {
		if len(r.flows) == MaxFlows {
			r.closeLocked(slices.MinFunc(slices.Collect(maps.Values(r.flows)), func(a, b *datagramFlow) int {
				return a.used.Compare(b.used)
			}))
		}
		task, err := r.dial(client.Addr(), destinationOf(arrival))
		if err != nil {
			return nil
		}
		f = &datagramFlow{client: client, task: task}
		r.flows[client] = f
		go r.answer(f)
	}
	f.used, f.arrival = time.Now(), slices.Clone(arrival)
	return f
}

func (r *datagramRelay) closeLocked(f *datagramFlow) {
	if r.flows[f.client] == f {
		delete(r.flows, f.client)
	}
	f.task.Close()
}

// answer passes the task's datagrams to a client, until the flow is idle or fails.
func (r *datagramRelay) answer(f *datagramFlow) {
	data := make([]byte, maxPacketBytes)
	for deadline := time.Now().Add(flowTimeout); ; {
		err := f.task.SetReadDeadline(deadline)
		n, readErr := f.task.Read(data)
		r.mu.Lock()
		if err = cmp.Or(err, readErr); err == nil {
			f.used = time.Now()
		}
		arrival := f.arrival
		deadline = f.used.Add(flowTimeout)
		over := err != nil && !errors.Is(err, os.ErrDeadlineExceeded) || !time.Now().Before(deadline)
		if over {
			r.closeLocked(f)
		}
		r.mu.Unlock()
		if over {
			return
		} else if err == nil {
			_, _, _ = r.public.WriteMsgUDPAddrPort(data[:n], arrival, f.client)
		}
	}
}

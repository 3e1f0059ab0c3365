package proxy

import (
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Floating replaces the list of the cluster's floating addresses.
type Floating struct{ All []netip.Addr }

// dialForClient connects to a published port of the task. If the client has come by a floating address, the task sees
// the client's address, which is one of the gateway's own like every other. At the node's own addresses it sees the
// gateway's, as programs expect of earlier releases. So it does for a client of IPv6, which the task does not have.
func (p *proxy) dialForClient(network string, client, arrival netip.Addr, port int) (net.Conn, error) {
	p.mu.Lock()
	floats := slices.Contains(p.floating, arrival.Unmap())
	p.mu.Unlock()
	dialer := net.Dialer{Timeout: dialTimeout, Control: p.gateway}
	if from := client.Unmap(); floats && p.ShowsClients && from.Is4() && isOutside(from) {
		dialer.LocalAddr = &net.TCPAddr{IP: from.AsSlice()}
		if network == "udp4" {
			dialer.LocalAddr = &net.UDPAddr{IP: from.AsSlice()}
		}
	}
	return dialer.Dial(network, netip.AddrPortFrom(TaskAddress, uint16(port)).String())
}

// dialPublished connects a TCP client to the task.
func (p *proxy) dialPublished(client *net.TCPConn, port int) (*net.TCPConn, error) {
	if !p.ShowsClients {
		return p.dialTask(port)
	}
	from, _ := client.RemoteAddr().(*net.TCPAddr)
	arrival, _ := client.LocalAddr().(*net.TCPAddr)
	c, err := p.dialForClient("tcp4", from.AddrPort().Addr(), arrival.AddrPort().Addr(), port)
	if err != nil {
		return nil, err
	}
	resetOnClose(c.(*net.TCPConn))
	return c.(*net.TCPConn), nil
}

// destinationOf reads from the control messages of a datagram to which address it was sent.
func destinationOf(control []byte) (ip netip.Addr) {
	messages, _ := unix.ParseSocketControlMessage(control)
	for _, m := range messages {
		switch {
		case m.Header.Type == unix.IPV6_PKTINFO && len(m.Data) >= unix.SizeofInet6Pktinfo:
			ip, _ = netip.AddrFromSlice(m.Data[:16])
		case m.Header.Type == unix.IP_PKTINFO && len(m.Data) >= unix.SizeofInet4Pktinfo:
			ip, _ = netip.AddrFromSlice(m.Data[8:12])
		}
	}
	return ip
}

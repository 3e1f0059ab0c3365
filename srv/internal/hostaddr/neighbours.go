package hostaddr

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/mdlayher/arp"
	"github.com/mdlayher/ethernet"
	"github.com/mdlayher/ndp"
)

const (
	// probes is how many questions [Link.Probe] sends, as in RFC 5227.
	probes = 3
	// discardPort is closed on most machines, which then answer with a reset.
	discardPort = 9
)

// hasNeighbours is false for a tunnel or InfiniBand, where only routes can bring an address to its holder.
func (l Link) hasNeighbours() bool { return len(l.HardwareAddr) == len(ethernet.Broadcast) }

// Announce tells the machines on the link that ip is here now, by gratuitous ARP (RFC 5227, section 2.3) or by an
// unsolicited neighbour advertisement (RFC 4861, section 7.2.6).
func (l Link) Announce(ip netip.Addr) error {
	if !l.hasNeighbours() {
		return nil
	}
	if ip.Is4() {
		return l.announceByARP(ip)
	}
	conn, _, err := ndp.Listen(l.Interface, ndp.Addr(l.own.String()))
	if err != nil {
		return err
	}
	defer conn.Close()
	return conn.WriteTo(&ndp.NeighborAdvertisement{
		Override: true, TargetAddress: ip,
		Options: []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Target, Addr: l.HardwareAddr}},
	}, nil, netip.IPv6LinkLocalAllNodes())
}

// announceByARP sends a request and a reply, since some devices heed only one of them.
func (l Link) announceByARP(ip netip.Addr) error {
	client, err := arp.Dial(l.Interface)
	if err != nil {
		return err
	}
	// Closing a packet socket waits some milliseconds for the kernel, which would add up over many addresses.
	defer func() { go client.Close() }()
	return errors.Join(
		l.broadcast(client, arp.OperationRequest, ip, make(net.HardwareAddr, len(l.HardwareAddr)), ip),
		l.broadcast(client, arp.OperationReply, ip, l.HardwareAddr, ip))
}

func (l Link) broadcast(c *arp.Client, op arp.Operation, from netip.Addr, target net.HardwareAddr, to netip.Addr,
) error {
	packet, err := arp.NewPacket(op, l.HardwareAddr, from, target, to)
	if err != nil {
		return err
	}
	return c.WriteTo(packet, ethernet.Broadcast)
}

// A prober asks who has an address. answer returns nil for a packet that is about something else.
type prober struct {
	socket interface {
		SetReadDeadline(time.Time) error
		Close() error
	}
	ask    func() error
	answer func() (net.HardwareAddr, error)
}

// Probe returns the hardware address of another machine that answers for ip within the given time, or nil.
func (l Link) Probe(ip netip.Addr, within time.Duration) (net.HardwareAddr, error) {
	if !l.hasNeighbours() {
		return nil, nil
	}
	open := l.openNDP
	if ip.Is4() {
		open = l.openARP
	}
	p, err := open(ip)
	if err != nil {
		return nil, fmt.Errorf("ask for %s on %s: %w", ip, l.Name, err)
	}
	defer p.socket.Close()
	for range probes {
		err := errors.Join(p.socket.SetReadDeadline(time.Now().Add(within/probes)), p.ask())
		if err != nil {
			return nil, fmt.Errorf("ask for %s on %s: %w", ip, l.Name, err)
		}
		// Other errors are those of packets that the library cannot parse.
		for !errors.Is(err, os.ErrDeadlineExceeded) {
			var other net.HardwareAddr
			other, err = p.answer()
			if other != nil && !bytes.Equal(other, l.HardwareAddr) {
				return other, nil
			}
		}
	}
	return nil, nil
}

func (l Link) openARP(ip netip.Addr) (prober, error) {
	client, err := arp.Dial(l.Interface)
	return prober{
		socket: client,
		ask: func() error {
			return l.broadcast(client, arp.OperationRequest, l.own, make(net.HardwareAddr, len(l.HardwareAddr)), ip)
		},
		answer: func() (net.HardwareAddr, error) {
			packet, _, err := client.Read()
			if err != nil || packet.SenderIP != ip {
				return nil, err
			}
			return packet.SenderHardwareAddr, nil
		},
	}, err
}

func (l Link) openNDP(ip netip.Addr) (prober, error) {
	group, err := ndp.SolicitedNodeMulticast(ip)
	if err != nil {
		return prober{}, err
	}
	conn, _, err := ndp.Listen(l.Interface, ndp.Addr(l.own.String()))
	return prober{
		socket: conn,
		ask: func() error {
			return conn.WriteTo(&ndp.NeighborSolicitation{
				TargetAddress: ip,
				Options:       []ndp.Option{&ndp.LinkLayerAddress{Direction: ndp.Source, Addr: l.HardwareAddr}},
			}, nil, group)
		},
		answer: func() (net.HardwareAddr, error) {
			message, _, _, err := conn.ReadFrom()
			advertised, ok := message.(*ndp.NeighborAdvertisement)
			if !ok || advertised.TargetAddress.WithZone("") != ip {
				return nil, err
			}
			for _, option := range advertised.Options { // an answer to a multicast must have it (RFC 4861, 4.4)
				if target, ok := option.(*ndp.LinkLayerAddress); ok {
					return target.Addr, nil
				}
			}
			return nil, nil
		},
	}, err
}

// AnswersTCP tells whether a machine accepts or refuses a connection to ip. A switch that answers ARP does neither.
func AnswersTCP(ctx context.Context, ip netip.Addr, within time.Duration) bool {
	conn, err := (&net.Dialer{Timeout: within}).DialContext(ctx, "tcp", netip.AddrPortFrom(ip, discardPort).String())
	if err == nil {
		_ = conn.Close()
	}
	return err == nil || errors.Is(err, syscall.ECONNREFUSED)
}

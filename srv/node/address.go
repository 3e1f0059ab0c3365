package node

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/internal/hostaddr"
	"missingos/srv/meta"
)

// AdvertiseAuto, as Config.Advertise, has the node choose its address as if none had ever been given.
const AdvertiseAuto = "auto"

const listenAdvice = "choose a free port and an address of this machine with --listen"

// routeTimeout bounds the name lookups for choosing this machine's address.
const routeTimeout = 2 * time.Second

// CheckAddress says why other machines could not dial address, as far as its form shows, or nil.
func CheckAddress(address string) error {
	invalid := func(why string) error {
		return dc.Errorf(dc.Invalid, "", "", "invalid address %q: %s", address, why)
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" || len(address) > dc.MaxNameBytes {
		return invalid("expected HOST:PORT, such as 10.0.0.1:7770, db1.example.com:7770 or [fd00::1]:7770")
	}
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return invalid("the port must be a number from 1 to 65535")
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		if ip = ip.Unmap(); ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != "" {
			return invalid("it does not name one machine for all others")
		}
		return nil
	}
	const nameBytes = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_"
	if strings.Trim(host, nameBytes) != "" || strings.Trim(host, "0123456789.") == "" {
		return invalid("the host is neither an IP address nor a host name")
	}
	return nil
}

func checkAdvertise(address string) error {
	if address == "" || address == AdvertiseAuto {
		return nil
	}
	return dc.Wrap(CheckAddress(address), "configure", "--advertise")
}

// advertised is the address that other nodes dial to reach a listener. That is listen itself, unless it stands for all
// interfaces. peers are addresses of other nodes.
func advertised(listen string, peers []string) string {
	host, port, err := net.SplitHostPort(listen)
	if err != nil || host != "" && !net.ParseIP(host).IsUnspecified() {
		return listen
	}
	ip := chooseIP(netip.Addr{}, interfaceIPs(), func() netip.Addr { return sourceIP(peers) }).ip
	return net.JoinHostPort(ip.String(), port)
}

// sourceIP is the address from which the kernel would connect to one of peers, or the zero value. It is a loopback
// address only if all of them are.
func sourceIP(peers []string) netip.Addr {
	ctx, cancel := context.WithTimeout(context.Background(), routeTimeout)
	defer cancel()
	local := !slices.ContainsFunc(peers, func(peer string) bool { return !meta.IsLoopback(peer) })
	for _, peer := range peers {
		conn, err := new(net.Dialer).DialContext(ctx, "udp", peer) // finds the route and sends nothing
		if err != nil {
			continue
		}
		source, _ := netip.ParseAddrPort(conn.LocalAddr().String())
		_ = conn.Close()
		if table, _ := hostaddr.Read(); table.Floats(source.Addr()) { // the machine has no other address
			continue
		}
		if ip := source.Addr(); local || !ip.IsLoopback() && ip.Zone() == "" {
			return ip
		}
	}
	return netip.Addr{}
}

// withPortOf gives the host of listen, which may be a name, with the port that its listener has got.
func withPortOf(listen string, bound net.Addr) string {
	host, _, _ := net.SplitHostPort(listen)
	_, port, _ := net.SplitHostPort(bound.String())
	return net.JoinHostPort(host, port)
}

// chooseAddresses sets the address that this run advertises, and the one that tasks listen on. The advertised host may
// not be of this machine: it can be the outside of a NAT, or a name that /etc/hosts maps to 127.0.1.1.
func (n *Node) chooseAddresses(bound net.Addr) {
	listener, _ := netip.ParseAddrPort(bound.String())
	everywhere := listener.Addr().IsUnspecified()
	n.ownIP, n.onHost = ipChoice{listener.Addr(), settled}, bound.String()
	if everywhere {
		n.ownIP = n.chooseOwnIP(n.previousIP())
		n.onHost = netip.AddrPortFrom(n.ownIP.ip, listener.Port()).String()
	}
	switch {
	case n.cfg.Advertise != "":
		n.address = n.cfg.Advertise
	case everywhere || n.cfg.Listener != nil || n.knownByIP(bound.String()):
		n.address = n.onHost
	default:
		n.address = withPortOf(n.cfg.Listen, bound)
	}
}

// knownByIP tells whether this node keeps advertising the address that it is bound to, although --listen may be a name.
// Version 0.11 does that, so the other nodes may be unable to resolve the name.
func (n *Node) knownByIP(bound string) bool {
	rec, _ := n.directory.node(n.id.Node)
	if rec.GetAddress() != bound {
		return false
	}
	saved, _ := loadStored(n.cfg.Dir) // fill has checked it
	return saved.Listen == n.cfg.Listen || !dc.KnowsFormat(rec.Version, format012)
}

func (n *Node) otherAddresses() []string { return slices.Concat(n.cfg.Peers, n.metaAddresses()) }

// metaAddresses are those of the other nodes that hold meta.
func (n *Node) metaAddresses() (addresses []string) {
	for _, id := range n.directory.Replicas(dc.MetaGroup) {
		if address, err := n.directory.address(id); err == nil && id != n.id.Node {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// checkAddress fails if this node still runs elsewhere, at its previous address or at the one that it advertises. It
// warns of an address that other nodes will hardly reach. The node's server must be running.
func (n *Node) checkAddress(bound net.Addr) error {
	if err := n.checkNotFloating(n.address, n.onHost); err != nil {
		return err
	}
	if last := n.directory.recorded(n.id.Node); last != "" && last != n.address {
		if _, err := n.greeter.checkAlone(last); err != nil {
			return err
		}
	}
	if n.address != bound.String() {
		reached, err := n.greeter.checkAlone(n.address)
		if err != nil {
			return err
		}
		if !reached {
			n.log.Warn("this node cannot reach itself at the address that it advertises; unless a NAT is the "+
				"reason, check --advertise and --listen", "address", n.address, "listen", bound.String())
		}
	}
	remote := func(address string) bool { return !meta.IsLoopback(address) }
	local := !remote(n.address) || !remote(bound.String())
	if local && slices.ContainsFunc(append(n.metaAddresses(), n.address), remote) {
		n.log.Warn("this node uses a loopback address, which other machines cannot reach; check --advertise, "+
			"--listen and /etc/hosts", "address", n.address, "listen", bound.String())
	}
	return nil
}

// checkNotFloating refuses an address of --listen or --advertise that may be another node's at any time.
func (n *Node) checkNotFloating(addresses ...string) error {
	record, _ := n.directory.group(dc.MetaGroup)
	for _, address := range addresses {
		own, _ := netip.ParseAddrPort(address)
		for _, floating := range record.GetAddresses() {
			if !floating.Withheld && floating.Ip == own.Addr().Unmap().String() {
				return dc.Errorf(dc.Invalid, "configure", address, "it is a floating address of the cluster; give "+
					"--listen and --advertise an address of this machine's own")
			}
		}
	}
	return nil
}

// saveAddresses keeps --listen and --advertise for the next start.
func (n *Node) saveAddresses() {
	s, err := loadStored(n.cfg.Dir)
	if err == nil && (s.Listen != n.cfg.Listen || s.Advertise != n.cfg.Advertise) {
		s.Listen, s.Advertise = n.cfg.Listen, n.cfg.Advertise
		err = s.save(n.cfg.Dir)
	}
	if err != nil {
		n.log.Warn("cannot save --listen and --advertise: give them again at the next start", "err", err)
	}
}

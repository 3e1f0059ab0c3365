package node

import (
	"cmp"
	"net"
	"net/netip"
	"regexp"
	"slices"

	"missingos/srv/internal/hostaddr"
)

// A basis says why an address was chosen. Later ones are better.
type basis int

const (
	guessed  basis = iota // the machine has no network yet
	firstOwn              // it has no route to another node
	routed                // the source address of its route to the other nodes
	settled               // the address that it had before, or that a flag names
)

type ipChoice struct {
	ip    netip.Addr
	basis basis
}

// machineIPs are the global addresses of the interfaces that are up, those with a carrier first.
type machineIPs struct {
	external []netip.Addr
	bridges  []netip.Addr // for the machine's own containers and guests
}

func (m machineIPs) has(ip netip.Addr) bool {
	return slices.Contains(m.external, ip) || slices.Contains(m.bridges, ip)
}

// localBridge matches the default names of the bridges of Docker, Podman, CNI, libvirt, LXC, LXD and Incus. The type of
// an interface would not tell, since a machine's real address is often on a bridge too.
var localBridge = regexp.MustCompile(
	`^((docker|podman|cni|cni-podman|virbr|lxcbr|lxdbr|incusbr)\d+|docker_gwbridge|br-[0-9a-f]{12})$`)

func interfaceIPs() (m machineIPs) {
	var noCarrier []netip.Addr
	interfaces, _ := net.Interfaces() // on failure, the machine counts as having none
	table, _ := hostaddr.Read()
	for _, i := range interfaces {
		addrs, _ := i.Addrs()
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			switch {
			case err != nil || !p.Addr().IsGlobalUnicast() || i.Flags&net.FlagUp == 0:
			case table.Floats(p.Addr()):
			case localBridge.MatchString(i.Name):
				m.bridges = append(m.bridges, p.Addr())
			case i.Flags&net.FlagRunning != 0:
				m.external = append(m.external, p.Addr())
			default:
				noCarrier = append(noCarrier, p.Addr())
			}
		}
	}
	m.external = append(m.external, noCarrier...)
	return m
}

// chooseIP picks this machine's address. It never asks for the host name, which /etc/hosts may map to 127.0.1.1. It
// takes that of a local bridge only if the other nodes are behind that.
func chooseIP(previous netip.Addr, own machineIPs, source func() netip.Addr) ipChoice {
	if slices.Contains(own.external, previous) {
		return ipChoice{previous, settled}
	}
	switch ip := source(); {
	case ip.IsValid() && ip == previous:
		return ipChoice{ip, settled}
	case ip.IsValid():
		return ipChoice{ip, routed}
	case len(own.external) > 0:
		return ipChoice{own.external[max(0, slices.IndexFunc(own.external, netip.Addr.Is4))], firstOwn}
	}
	return ipChoice{cmp.Or(previous, netip.AddrFrom4([4]byte{127, 0, 0, 1})), guessed}
}

package hostaddr

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// The kernel may have an address for kernelMargin after the end of its lifetime. It checks the lifetimes at most
	// once a second, and its timers of some seconds can fire up to 0.64 s late.
	kernelMargin, lifetimeUnit = 1650 * time.Millisecond, time.Second
	// ShortestHold is the least time that [Link.Keep] takes.
	ShortestHold = kernelMargin + lifetimeUnit
	// longestLifetime is above that of any floating address.
	longestLifetime = time.Minute
	// listAttempts bounds the repetitions of a listing that a concurrent change has interrupted.
	listAttempts = 10
)

// A Table has the addresses of the machine at one moment, in the kernel's order.
type Table []entry

type entry struct {
	prefix    netip.Prefix
	link      int
	floating  bool
	preferred bool // the kernel may use it as a source
}

// Read lists the machine's addresses.
func Read() (Table, error) {
	list, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	for attempt := 1; errors.Is(err, netlink.ErrDumpInterrupted) && attempt < listAttempts; attempt++ {
		list, err = netlink.AddrList(nil, netlink.FAMILY_ALL)
	}
	if err != nil {
		return nil, fmt.Errorf("list the machine's addresses: %w", err)
	}
	var t Table
	for _, a := range list {
		ip, _ := netip.AddrFromSlice(a.IP)
		bits, length := a.Mask.Size()
		const marks = unix.IFA_F_DEPRECATED | unix.IFA_F_NOPREFIXROUTE
		t = append(t, entry{
			prefix: netip.PrefixFrom(ip.Unmap(), bits), link: a.LinkIndex,
			floating: bits == length && a.Flags&marks == marks &&
				uint32(a.ValidLft) <= uint32(longestLifetime.Seconds()),
			preferred: a.Flags&(unix.IFA_F_DEPRECATED|unix.IFA_F_TENTATIVE|unix.IFA_F_DADFAILED) == 0,
		})
	}
	return t, nil
}

// Floats tells whether the machine has ip as a floating address.
func (t Table) Floats(ip netip.Addr) bool {
	return slices.ContainsFunc(t, func(e entry) bool { return e.floating && e.prefix.Addr() == ip })
}

// Owns tells whether the machine has ip in any other way.
func (t Table) Owns(ip netip.Addr) bool {
	return slices.ContainsFunc(t, func(e entry) bool { return !e.floating && e.prefix.Addr() == ip })
}

// A Link is an interface that can have a floating address.
type Link struct {
	*net.Interface
	own netip.Addr // the machine's address on the subnet
}

// LinkFor finds an interface that has a carrier and an address of its own on the subnet of a floating address.
func (t Table) LinkFor(address netip.Prefix) (Link, error) {
	err := fmt.Errorf("it has no address in %s", address.Masked())
	for _, e := range t {
		if e.floating || !e.preferred || !address.Contains(e.prefix.Addr()) && !e.prefix.Contains(address.Addr()) {
			continue
		}
		switch i, missing := net.InterfaceByIndex(e.link); {
		case missing != nil || i.Flags&net.FlagLoopback != 0:
		case i.Flags&net.FlagRunning == 0:
			err = fmt.Errorf("its interface %s is down", i.Name)
		default:
			return Link{i, e.prefix.Addr()}, nil
		}
	}
	return Link{}, err
}

// InPlace tells whether ip is on l, and if it is IPv4, behind the machine's own address. A route without a preferred
// source may take the first address of an interface, and one that the machine has lost and got again comes last.
func (t Table) InPlace(l Link, ip netip.Addr) bool {
	position := func(of netip.Addr) int {
		return slices.IndexFunc(t, func(e entry) bool { return e.link == l.Index && e.prefix.Addr() == of })
	}
	return position(ip) >= 0 && (ip.Is6() || position(ip) > position(l.own))
}

// Keep gives ip to l, or sets its lifetime again. The kernel has dropped it by itself within the given time.
func (l Link) Keep(ip netip.Addr, within time.Duration) error {
	seconds := int((within - kernelMargin) / lifetimeUnit)
	if seconds < 1 { // the library would leave the lifetime out, which means for ever
		return errors.New("the lease has ended")
	}
	a := &netlink.Addr{IPNet: hostNet(ip), LinkIndex: l.Index, ValidLft: seconds, Flags: unix.IFA_F_NOPREFIXROUTE}
	if ip.Is6() {
		a.Flags |= unix.IFA_F_NODAD // it would keep the address unusable for a second
	}
	if err := netlink.AddrReplace(nil, a); err != nil {
		return fmt.Errorf("add %s to %s: %w", ip, l.Name, err)
	}
	return nil
}

// Drop takes a floating address away from every interface that has it.
func Drop(ip netip.Addr) error {
	t, err := Read()
	for _, e := range t {
		if !e.floating || e.prefix.Addr() != ip {
			continue
		}
		failure := netlink.AddrDel(nil, &netlink.Addr{IPNet: hostNet(ip), LinkIndex: e.link})
		if failure != nil && !errors.Is(failure, unix.EADDRNOTAVAIL) && !errors.Is(failure, unix.ENODEV) {
			err = fmt.Errorf("remove %s: %w", ip, failure)
		}
	}
	return err
}

func hostNet(ip netip.Addr) *net.IPNet {
	return &net.IPNet{IP: ip.AsSlice(), Mask: net.CIDRMask(ip.BitLen(), ip.BitLen())}
}

// Permitted says why this process cannot manage addresses, or returns nil.
func Permitted() error {
	const needed = 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_RAW
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	if err != nil || sets[0].Effective&needed != needed {
		return errors.New("its daemon lacks CAP_NET_ADMIN or CAP_NET_RAW")
	}
	return nil
}

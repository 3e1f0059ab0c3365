package network

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver/proxy"
)

const (
	threadNamespace = "/proc/thread-self/ns/net"
	linkMTU         = 65000 // no packet leaves the machine
	taskLink        = "eth0"

	loopbackIndex = 1
	// gatewayIndex is not one that the task's end can get. If both had the same, the kernel could take a second to
	// notice their carrier.
	gatewayIndex = 100
)

// linkAddress is that of both ends of the pair, which therefore need no ARP. The kernel's table of neighbours is shared
// by all namespaces, and small.
var linkAddress = net.HardwareAddr{0x02, 0xdc, 0, 0, 0, 1}

// A gateway is the namespace at the other end of a task's only link. It has no link besides.
type gateway struct{ namespace, resolver *os.File }

func (g gateway) close() {
	g.namespace.Close()
	g.resolver.Close()
}

// build prepares a task's namespace. One that connects to nothing gets only its loopback, and no gateway.
func build(task *os.File, connects bool) (g gateway, err error) {
	err = onThread(func() error {
		if connects {
			if err := g.create(task); err != nil {
				return fmt.Errorf("gateway: %w", err)
			}
		}
		if err := unix.Setns(int(task.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		if err := prepare(); err != nil || !connects {
			return err
		}
		end, err := netlink.LinkByName(taskLink)
		if err != nil {
			return err
		}
		if err := configure(end, netip.PrefixFrom(proxy.TaskAddress, 30)); err != nil {
			return err
		}
		// There is no default route, so every other address is unreachable at once.
		return netlink.RouteAdd(&netlink.Route{
			LinkIndex: end.Attrs().Index, Dst: ipNet(proxy.ServiceRange), Gw: proxy.GatewayAddress.AsSlice(),
		})
	})
	if err != nil {
		g.close()
	}
	return g, err
}

// onThread runs work, which may move its thread to other network namespaces, and moves the thread back.
func onThread(work func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		host, err := os.Open(threadNamespace)
		if err != nil {
			runtime.UnlockOSThread()
			done <- err
			return
		}
		defer host.Close()
		err = work()
		back := unix.Setns(int(host.Fd()), unix.CLONE_NEWNET)
		if back == nil { // else the thread ends with this goroutine
			runtime.UnlockOSThread()
		}
		done <- errors.Join(err, back)
	}()
	return <-done
}

// create makes the gateway, and leaves the thread in it.
func (g *gateway) create(task *os.File) (err error) {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	if g.namespace, err = os.Open(threadNamespace); err != nil {
		return err
	}
	pair := netlink.NewVeth(netlink.NewLinkAttrs())
	pair.Name, pair.Index, pair.MTU, pair.HardwareAddr = "task", gatewayIndex, linkMTU, linkAddress
	pair.NumTxQueues, pair.NumRxQueues = 1, 1
	pair.PeerName, pair.PeerHardwareAddr, pair.PeerNamespace = taskLink, linkAddress, netlink.NsFd(task.Fd())
	if err := netlink.LinkAdd(pair); err != nil {
		return fmt.Errorf("make a veth pair (does the kernel have the module veth?): %w", err)
	}
	// On the loopback, an address makes its whole range local.
	services := netip.PrefixFrom(proxy.ServiceRange.Addr().Next(), proxy.ServiceRange.Bits())
	err = cmp.Or(prepare(), netlink.AddrAdd(loopback(), &netlink.Addr{IPNet: ipNet(services)}),
		configure(pair, netip.PrefixFrom(proxy.GatewayAddress, 30)))
	if err != nil {
		return err
	}
	socket, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(proxy.GatewayAddress, 53)))
	if err != nil {
		return err
	}
	defer socket.Close()
	g.resolver, err = socket.File()
	return err
}

// prepare brings up the loopback of the thread's namespace, and lets everybody in it listen on any port.
func prepare() error {
	return cmp.Or(netlink.LinkSetUp(loopback()),
		os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0))
}

func configure(l netlink.Link, address netip.Prefix) error {
	return cmp.Or(netlink.LinkSetARPOff(l), netlink.AddrAdd(l, &netlink.Addr{IPNet: ipNet(address)}),
		netlink.LinkSetUp(l))
}

func loopback() netlink.Link {
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: loopbackIndex}}
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

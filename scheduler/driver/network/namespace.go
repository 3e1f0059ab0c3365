package network

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/proxy"
	"missingos/scheduler/jobspec"
)

const (
	threadNamespace = "/proc/thread-self/ns/net"
	linkMTU         = 65000 // no packet leaves the machine
	taskLink        = "eth0"
	linkBits        = 30 // of the prefix of its address

	loopbackIndex = 1
	// gatewayIndex is not one that the task's end can get. If both had the same, the kernel could take a second to
	// notice their carrier.
	gatewayIndex = 100
)

// linkAddress is that of both ends of the pair, which therefore need no ARP. The kernel's table of neighbours is shared
// by all namespaces, and small.
var linkAddress = net.HardwareAddr{0x02, 0xdc, 0, 0, 0, 1}

// A gateway is the namespace at the other end of a task's only link. It has no link besides.
type gateway struct {
	namespace, resolver *os.File
	syns, raw           *os.File // see holdSYNs; nil if cannotHold says why
	cannotHold          error
	localResolver       *os.File // at dockerResolver; may be nil
	showsClients        bool     // see proxy.Setup
}

// dockerResolver is where configuration files that are written for Docker, such as those of nginx, expect DNS.
var dockerResolver = netip.AddrFrom4([4]byte{127, 0, 0, 11})

func (g gateway) close() {
	for _, f := range []*os.File{g.namespace, g.resolver, g.syns, g.raw, g.localResolver} {
		f.Close()
	}
}

func needsGateway(s *jobspec.Spec) bool {
	return len(s.Connect)+len(s.Hosts) > 0 || s.Egress || s.HasOwnAddress()
}

// build prepares a task's namespace. One that needs no gateway gets only its loopback. published are the ports in
// it at which clients from outside arrive.
func build(task *os.File, s *jobspec.Spec, published []int) (g gateway, err error) {
	err = onThread(func() error {
		if needsGateway(s) {
			if err := g.create(task, s); err != nil {
				return fmt.Errorf("gateway: %w", err)
			}
		}
		if err := unix.Setns(int(task.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		if err := prepare(); err != nil || !needsGateway(s) {
			return err
		}
		return g.attach(s, published)
	})
	if err != nil {
		g.close()
	}
	return g, err
}

// attach connects the thread's namespace, which is the task's, to the gateway.
func (g *gateway) attach(s *jobspec.Spec, published []int) error {
	end, err := netlink.LinkByName(taskLink)
	if err != nil {
		return err
	}
	if err := configure(end, netip.PrefixFrom(proxy.TaskAddress, linkBits)); err != nil {
		return err
	}
	servesDNS := slices.ContainsFunc(s.Ports, func(p jobspec.Port) bool { return p.Number == proxy.ResolverPort })
	if mayHaveHosts(s) && !servesDNS {
		if g.localResolver, err = resolverSocket(dockerResolver); err != nil {
			return err
		}
	}
	if len(s.Publish) > 0 {
		g.showsClients = s.Egress || routeAnswers(end, published) == nil
	}
	return netlink.RouteAdd(&netlink.Route{
		LinkIndex: end.Attrs().Index, Dst: ipNet(reach(s)), Gw: proxy.GatewayAddress.AsSlice(),
	})
}

// everywhere is the prefix of a default route.
var everywhere = netip.PrefixFrom(netip.IPv4Unspecified(), 0)

// routeAnswers lets a task without a default route answer any address from some ports. It fails on a kernel without
// policy routing.
func routeAnswers(end netlink.Link, ports []int) error {
	const table = 100
	err := netlink.RouteAdd(&netlink.Route{
		Table: table, LinkIndex: end.Attrs().Index, Dst: ipNet(everywhere), Gw: proxy.GatewayAddress.AsSlice(),
	})
	for _, port := range slices.Compact(slices.Sorted(slices.Values(ports))) {
		rule := netlink.NewRule()
		rule.Family, rule.Table = netlink.FAMILY_V4, table
		rule.Priority = table // the kernel's choices would run out
		rule.Sport = netlink.NewRulePortRange(uint16(port), uint16(port))
		err = cmp.Or(err, netlink.RuleAdd(rule))
	}
	return err
}

// reach is what the task sends to its gateway. Every other address is unreachable at once.
func reach(s *jobspec.Spec) netip.Prefix {
	if s.Egress {
		return everywhere
	}
	return proxy.PrivateRange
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
func (g *gateway) create(task *os.File, s *jobspec.Spec) (err error) {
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
	link := netip.PrefixFrom(proxy.GatewayAddress, linkBits)
	// All addresses that the task reaches or answers are the gateway's own, but for the task's.
	own := reach(s)
	if len(s.Publish) > 0 {
		own = everywhere
	}
	err = cmp.Or(prepare(), configure(pair, link),
		netlink.RouteAdd(&netlink.Route{
			Table: unix.RT_TABLE_LOCAL, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
			LinkIndex: loopbackIndex, Dst: ipNet(own),
		}),
		netlink.RouteAdd(&netlink.Route{
			Table: unix.RT_TABLE_LOCAL, Scope: netlink.SCOPE_LINK, LinkIndex: gatewayIndex, Dst: ipNet(link.Masked()),
			Src: proxy.GatewayAddress.AsSlice(),
		}))
	if err != nil {
		return err
	}
	if len(s.Connect) > 0 || s.Egress || s.HasLivePeers() {
		if g.cannotHold = g.holdSYNs(); g.cannotHold != nil && (s.Egress || len(s.Hosts) > 0) {
			return fmt.Errorf("hosts and egress do not work on this node: %w", g.cannotHold)
		}
	}
	g.resolver, err = resolverSocket(proxy.GatewayAddress)
	return err
}

func resolverSocket(at netip.Addr) (*os.File, error) {
	socket, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(at, proxy.ResolverPort)))
	if err != nil {
		return nil, err
	}
	defer socket.Close()
	return socket.File()
}

// prepare brings up the loopback of the thread's namespace, and lets everybody in it listen on any port.
func prepare() error {
	return cmp.Or(netlink.LinkSetUp(loopback()),
		os.WriteFile(driver.UnprivilegedPortFile, []byte("0"), 0))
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

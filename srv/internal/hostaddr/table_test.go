package hostaddr

import (
	"net"
	"net/netip"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"missingos/tests/need"
)

// A family has the machine's own address, a floating one, and a neighbour that is nearer to the floating one.
type family struct {
	own, floating netip.Prefix
	neighbour     string
}

var families = map[string]family{
	"IPv4": {netip.MustParsePrefix("10.77.0.1/24"), netip.MustParsePrefix("10.77.0.100/24"), "10.77.0.101:9"},
	"IPv6": {netip.MustParsePrefix("fd77::1/64"), netip.MustParsePrefix("fd77::100/64"), "[fd77::101]:9"},
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// isolate moves the test's thread into a network that leads nowhere, and returns an interface there with a carrier. The
// thread ends with the test.
func isolate(t *testing.T) netlink.Link {
	if os.Geteuid() != 0 {
		need.Missing(t, "root")
	}
	runtime.LockOSThread()
	must(t, unix.Unshare(unix.CLONE_NEWNET))
	pair := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0", Flags: net.FlagUp}, PeerName: "far"}
	must(t, netlink.LinkAdd(pair))
	far, err := netlink.LinkByName("far")
	must(t, err)
	must(t, netlink.LinkSetUp(far))
	return pair
}

func ownAddress(p netip.Prefix) *netlink.Addr {
	a := &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
	if p.Addr().Is6() {
		a.Flags = unix.IFA_F_NODAD
	}
	return a
}

// await repeats a look at the table until it succeeds.
func await(t *testing.T, what string, holds func(Table) bool) Table {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		table, err := Read()
		must(t, err)
		if holds(table) {
			return table
		}
	}
	t.Fatal("waited in vain for", what)
	return nil
}

func awaitLink(t *testing.T, f family) (link Link) {
	await(t, "a carrier", func(table Table) bool {
		var err error
		link, err = table.LinkFor(f.floating)
		return err == nil
	})
	return link
}

func TestTheKernelDropsAnAddressByItself(t *testing.T) {
	for name, f := range families {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			must(t, netlink.AddrAdd(isolate(t), ownAddress(f.own)))
			link, ip := awaitLink(t, f), f.floating.Addr()
			if err := link.Keep(ip, ShortestHold-time.Millisecond); err == nil {
				t.Fatal("a lifetime of 0 was given, which means for ever")
			}
			must(t, link.Keep(ip, 30*time.Second))
			await(t, "the address", func(table Table) bool { return table.Floats(ip) && !table.Owns(ip) })
			began := time.Now()
			must(t, link.Keep(ip, ShortestHold))
			list, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
			must(t, err)
			for _, a := range list {
				if a.IP.Equal(ip.AsSlice()) && a.ValidLft > 1 {
					t.Errorf("the lifetime is still %d s", a.ValidLft)
				}
			}
			await(t, "its end", func(table Table) bool { return !table.Floats(ip) && !table.Owns(ip) })
			t.Logf("a lifetime of 1 s has lasted %v", time.Since(began))
		})
	}
}

func TestAFloatingAddressIsNoSourceAndDoesNotReplaceTheOwn(t *testing.T) {
	for name, f := range families {
		t.Run(name, func(t *testing.T) {
			device, ip := isolate(t), f.floating.Addr()
			must(t, os.WriteFile("/proc/sys/net/ipv4/conf/all/promote_secondaries", []byte("1"), 0))
			must(t, netlink.AddrAdd(device, ownAddress(f.own)))
			link := awaitLink(t, f)
			must(t, link.Keep(ip, 50*time.Second))
			checkSource := func() {
				t.Helper()
				conn, err := net.Dial("udp", f.neighbour)
				must(t, err)
				defer conn.Close()
				if got := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(); got != f.own.Addr() {
					t.Errorf("the source is %s", got)
				}
			}
			checkSource()

			must(t, netlink.AddrDel(device, ownAddress(f.own)))
			table := await(t, "the address", func(table Table) bool { return table.Floats(ip) })
			if _, err := table.LinkFor(f.floating); err == nil {
				t.Error("a machine with only the floating address counts as being on the subnet")
			}
			must(t, netlink.AddrAdd(device, ownAddress(f.own)))
			awaitLink(t, f)
			checkSource()
			table = await(t, "both", func(table Table) bool { return table.Owns(f.own.Addr()) })
			if table.InPlace(link, ip) == ip.Is4() {
				t.Errorf("InPlace is %v for an address that comes first", ip.Is4())
			}
			must(t, Drop(ip))
			must(t, Drop(f.own.Addr()))
			await(t, "only the own", func(table Table) bool { return !table.Floats(ip) && table.Owns(f.own.Addr()) })
		})
	}
}

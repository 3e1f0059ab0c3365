package daemons

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
)

// AddressesOf returns a function that lists the addresses of a machine.
func (c *Cluster) AddressesOf(node int) func() []netip.Addr {
	var handle *netlink.Handle
	c.must(c.Nets[node].Do(func() (err error) {
		handle, err = netlink.NewHandle()
		return err
	}))
	c.T.Cleanup(handle.Close)
	return func() (ips []netip.Addr) {
		all, _ := handle.AddrList(nil, netlink.FAMILY_ALL) // one that a change has interrupted only lacks some
		for _, a := range all {
			ip, _ := netip.AddrFromSlice(a.IP)
			ips = append(ips, ip.Unmap())
		}
		return ips
	}
}

// WatchHolders fails the test if two machines have the same address, until the test ends. It cannot read all at one
// instant, so it reads a machine before and after another.
func (c *Cluster) WatchHolders(pause time.Duration) {
	var lists []func() []netip.Addr
	for node := 1; node <= c.Size(); node++ {
		lists = append(lists, c.AddressesOf(node))
	}
	c.Repeat(pause, func() bool {
		first := map[netip.Addr]int{}
		for at, list := range lists {
			for _, ip := range list() {
				if earlier, twice := first[ip]; twice && ip.IsGlobalUnicast() && slices.Contains(lists[earlier](), ip) {
					c.T.Errorf("n%d and n%d both have %s", earlier+1, at+1, ip)
					return false
				}
				first[ip] = at
			}
		}
		return true
	})
}

// Repeat calls step in the background until it returns false, stop is called, or the test ends.
func (c *Cluster) Repeat(pause time.Duration, step func() bool) (stop func()) {
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for step() {
			select {
			case <-done:
				return
			case <-time.After(pause):
			}
		}
	})
	stop = sync.OnceFunc(func() {
		close(done)
		running.Wait()
	})
	c.T.Cleanup(stop)
	return stop
}

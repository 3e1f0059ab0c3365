package node

import (
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc/fsync"
	"missingos/srv/dc/retry"
)

// A node that starts without its address cannot tell whether it has moved or its network is late. It takes the best
// address that there is, watches for a better one, and restarts itself to use that.

const (
	// formerAddressFile has the address that the node had before it took a provisional one, which the map may record.
	formerAddressFile = "former-address"
	// provisionalFor is how long a node keeps watching once it has a route to the other nodes.
	provisionalFor  = 24 * time.Hour
	maxAddressPause = 10 * time.Second
)

// previousIP is the address that the node would like to have again, or the zero value.
func (n *Node) previousIP() netip.Addr {
	text, _ := os.ReadFile(filepath.Join(n.cfg.Dir, formerAddressFile)) // usually there is none
	if ip, err := netip.ParseAddr(strings.TrimSpace(string(text))); err == nil {
		return ip
	}
	recorded, _ := netip.ParseAddrPort(n.directory.recorded(n.id.Node))
	return recorded.Addr()
}

// chooseOwnIP picks the address of a node that listens on all interfaces. With --advertise it is only for tasks.
func (n *Node) chooseOwnIP(previous netip.Addr) ipChoice {
	own := interfaceIPs()
	if n.cfg.Advertise != "" {
		ctx, cancel := context.WithTimeout(context.Background(), routeTimeout)
		defer cancel()
		host, _, _ := net.SplitHostPort(n.cfg.Advertise)
		named, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // only the other nodes must be able to resolve it
		for _, ip := range named {
			if own.has(ip.Unmap()) {
				return ipChoice{ip.Unmap(), settled}
			}
		}
		previous = netip.Addr{}
		if n.ownIP.basis == routed { // any that leads to the others will do for tasks
			previous = n.ownIP.ip
		}
	}
	// Another node may be recorded under its own bridge, which has the same address on every machine.
	peers := slices.DeleteFunc(n.otherAddresses(), func(address string) bool {
		peer, _ := netip.ParseAddrPort(address)
		return slices.Contains(own.bridges, peer.Addr())
	})
	return chooseIP(previous, own, func() netip.Addr { return sourceIP(peers) })
}

// watchAddress looks for a better address in the background, if that of this run is provisional. It must be called
// before the node registers.
func (n *Node) watchAddress(ctx context.Context) {
	previous, path := n.previousIP(), filepath.Join(n.cfg.Dir, formerAddressFile)
	if n.ownIP.basis == settled {
		_ = os.Remove(path)
		return
	}
	if n.cfg.Advertise == "" && previous.IsValid() && !previous.IsLoopback() {
		n.log.Warn("this node cannot use its former address, and returns to it if it appears", "former", previous,
			"address", n.address)
		if err := fsync.WriteFile(path, []byte(previous.String()+"\n")); err != nil {
			n.log.Warn("cannot save the former address", "err", err)
		}
	}
	n.loops.Go(func() {
		better, found := awaitBetterIP(ctx, n.ownIP, func() ipChoice { return n.chooseOwnIP(previous) })
		switch {
		case found:
			n.log.Info("this machine has got a better address", "address", better.String())
			for !n.daemon.reload(ctx) && retry.Sleep(ctx, maxAddressPause) {
			}
		case ctx.Err() == nil:
			_ = os.Remove(path)
		}
	})
}

// awaitBetterIP returns another address once choose gives one on a basis that is no worse. It returns false when the
// present one is to stay, or ctx ends.
func awaitBetterIP(ctx context.Context, present ipChoice, choose func() ipChoice) (netip.Addr, bool) {
	backoff := retry.Backoff{First: time.Second, Max: maxAddressPause}
	for began := time.Now(); backoff.Wait(ctx); {
		next := choose()
		better := next.basis > present.basis || next.basis == routed && present.basis == routed
		if better && next.ip != present.ip {
			return next.ip, true
		}
		if better {
			present = next
		}
		if present.basis == settled || present.basis == routed && time.Since(began) > provisionalFor {
			break
		}
	}
	return netip.Addr{}, false
}

// Package address gives the cluster floating addresses: IP addresses that one full member has at a time.
//
// The settings and the holder of each are in the record of the meta group, and so in every node's map. The [Leader]
// chooses holders and grants leases. On each full member a [Holder] renews them, and gives the kernel a lifetime that
// ends before the lease. [Sockets] has the daemon's endpoints listen at the addresses on all members beforehand.
//
// Three rules keep two machines from having an address (docs/design/addresses.md):
//
//  1. Only the recorded holder gets a lease, from a leader that has confirmed its leadership after the request.
//  2. The holder changes, which begins an epoch, only after the lease has ended or the holder has released the address.
//     A new leader assumes that its predecessor has just granted one.
//  3. A lease that outlasts a restart is recorded before it is granted.
//
// Lock order: placement.turn, then term.mu. Holder.turn is taken before Holder.mu and Hook.mu.
package address

import (
	"net/netip"
	"time"

	"missingos/srv/dc"
	"missingos/storage/command"
)

const (
	leaseLength     = dc.SessionTTL
	longLeaseLength = dc.JobRestartLease
	// renewEvery leaves about six seconds of the kernel's lifetime for an election.
	renewEvery = time.Second
	// ctlPath is the file, below /dc, on which a caller needs admin to change addresses.
	ctlPath = "nodes/.dc/ctl"
)

// prefixOf cannot fail, since the leader has parsed what it records.
func prefixOf(a *command.MetaAddress) netip.Prefix {
	ip, _ := netip.ParseAddr(a.Ip)
	return netip.PrefixFrom(ip, int(a.Bits))
}

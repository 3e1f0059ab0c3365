// Package holder is a node's side of leases: what it keeps in memory, and when it may answer from that. The two kinds
// of lease and their rules are described in package lease.
//
// [Expiring] keeps answers under expiring leases, and [Short] adds the short leases that a client's own changes give up.
package holder

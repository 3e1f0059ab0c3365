// Package lease has the rules of the leases under which nodes answer from memory, and the leader's side of the expiring
// ones. That of the revocable ones is srv/data/lease, whose types releases have exported. Package holder is the node's
// side of both, and docs/design/leases.md lists who uses what.
//
// # Two kinds
//
// A revocable lease lasts for as long as its holder renews it over a connection. A change asks the holders to give it
// up, and waits for their answers. Only for a silent holder does it wait until the lease expires.
//
// An expiring lease ([Expiring]) comes with the answer to a read, and costs no message. A change stops new grants, and
// waits until the earlier ones have expired.
//
// # The clock rule
//
// The leader counts the whole length from after the request has arrived. The holder counts 7/8 of it from before it
// asked, suspends included, and so stops first. See package leaseclock.
//
// # The rule for a new leader
//
// A new leader assumes that its predecessor has just leased everything for the longest time, and lets no change of it
// be seen until that time is over. It may stop waiting sooner only when it knows that no such lease is left. Revocable
// leases do this in Table.Lead and Table.Inherit, and expiring ones in [NewExpiring].
package lease

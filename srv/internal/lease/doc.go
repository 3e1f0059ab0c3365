// Package lease is the leader's side of the leases under which nodes answer from memory. Package holder is the node's
// side, and docs/design/leases.md lists who uses what.
//
// # Two kinds
//
// A revocable lease ([Table]) lasts for as long as its holder renews it over a connection. A change asks the holders to
// give it up, and waits for their answers. Only for a silent holder does it wait until the lease expires.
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
// leases do this in [Table.Lead] and [Table.Inherit], and expiring ones in [NewExpiring].
//
// # Revocable leases
//
// A [Table] lives as long as the replica. It grants between [Table.Lead] and [Table.Resign], and at other times only
// notes what changes. Every change goes through [Table.Applying], before it can be read, and [Table.Applied], after.
// Everybody who answers about inodes calls [Table.Settle] with them between reading and answering.
//
// The table also keeps claims (claims.go): which nodes have a file open for writing, run it, hold unpublished writes
// to it or cache its pages. A claim belongs to a connection and lapses with it. Barriers (barriers.go) keep a busy
// node from starving others.
//
// The leaders of kv groups use a table too, with ids of rows in the place of inodes. They revoke before they propose a
// change ([Table.Exclude]).
//
// There is one lock, the table's; nothing under it blocks.
package lease

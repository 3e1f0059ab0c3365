// Package holder is a node's side of leases: what it keeps in memory, and when it may answer from that. The two kinds
// of lease and their rules are described in package lease. srv/client sends the requests whose answers are kept here.
//
// [Expiring] keeps answers under expiring leases. [Short] adds that a client's own changes give its leases up.
//
// A [Cache] keeps answers under the revocable leases of one group. A read takes a [Ticket] before it is sent, so that
// an answer which a revocation has overtaken is not kept, and a mutation is a [Change]. [Files] connects the cache of a
// data group to its leader, and has its claims too. [Rows] does that for the kv groups, and [Heat] picks their rows.
//
// Lock order: the lock of the claims, then that of the [Mount] or of the Cache. Nothing blocks under any of them.
package holder

// Package shortlease lets a node use the answer to a read for a few milliseconds, and keeps that linearizable.
//
// Opening and reading a row or lock file takes several system calls, and each must see every change that has returned
// before it. With a short lease, the leader promises not to propose a change of the value for dc.ShortLease, so the
// answer to the lookup serves them all. A short lease is never renewed or revoked, and costs no message.
//
// A [Table] is the leader's side, and srv/client/shortlease.go the node's. A new leader knows nothing of earlier
// leases, so its group must set replica.Kind.LeadAfter to at least dc.ShortLease.
//
// [Dirs] has the longer leases on directories.
//
// Lock order: Table.mu, then nothing.
package shortlease

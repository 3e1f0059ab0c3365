// Package shortlease lets a node use the answer to a read for a few milliseconds, and keeps that linearizable.
//
// Opening and reading a row or lock file takes several system calls, and each must see every change that has returned
// before it. With a short lease, the leader promises not to propose a change of the value for dc.ShortLease, so the
// answer to the lookup serves them all. A short lease is never renewed or revoked, and costs no message. A node that is
// too busy to serve those calls in time asks for a longer one.
//
// A [Table] has the short leases, and [Dirs] the longer ones on directories. Both are expiring leases of
// srv/internal/lease, and decide here only how long they last and when none are granted. A group with a Table must set
// replica.Kind.LeadAfter to at least dc.ShortLease.
//
// Table.mu and Dirs.mu are leaves.
package shortlease

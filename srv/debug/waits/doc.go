// Package waits finds what the tasks of a job wait for, and which of those waits are deadlocks
// (docs/design/debug.md#waits).
//
// A [Server] samples one node: blocked requests and held locks from the mount, and everything else from /proc. A
// [Client] asks the job's nodes, and then those of the holders and peers that it has learnt of. The answers of one
// round are a snapshot. A deadlock is a cycle in the wait-for graph of what two snapshots have in common.
//
// The package keeps nothing between calls, runs nothing in the background, and stops no process.
package waits

// Package notifier is the child process that withdraws long entries from the kernel where the daemon cannot, and the
// daemon's side of it (docs/design/long-entries.md).
//
// It expires names for the daemon. That waits for a directory's lock without regard to signals, so a killed daemon
// that did it itself might never exit. And it invalidates the attributes that the daemon has listed in shared memory,
// if the daemon is stopped or killed and so no longer moves their deadline on.
package notifier

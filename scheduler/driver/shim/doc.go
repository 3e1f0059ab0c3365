// Package shim is the process that owns a task (docs/design/jobs.md#shims), and what a daemon and it say to each other.
//
// It builds the sandbox, of which it is pid 1, starts the task, keeps its output, and kills it when the lease's deadline passes, whatever has become of the
// daemon. A task ends when its first process does. One is started for every task, so it imports little; and it outlives upgrades, so protocol.go only grows.
package shim

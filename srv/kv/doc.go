// Package kv is the leader-side logic of the kv groups: it admits requests, checks limits, turns them into commands and answers reads from
// linearizable views. While it leads a group it does that group's chores (term.go): it sweeps dropped tables, removes rows whose time is over, splits,
// merges and moves ranges (plan.go decides, care.go and move.go do it), and finishes what an earlier leader left between two groups.
//
// It also grants read leases on rows, and revokes them before it proposes a change (lease.go).
//
// What rows, directories and ranges are is storage/machine/kv's part; the names of tables and their home groups are meta's. Nothing that the service
// keeps in memory is needed by the next leader. No lock here is held across a call, or together with another.
package kv

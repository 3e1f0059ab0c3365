// Package snapshots serves the read-only trees below .dc/snapshots (docs/design/snapshots.md), and the images of disks
// in them. A [Tree] is a FUSE filesystem of its own, with its own node ids and handles. Nothing in a snapshot changes,
// so it needs no claims, buffers or leases.
//
// Lock order: that of an open directory, then Tree.mu, which is held while [Core] records a handle.
package snapshots

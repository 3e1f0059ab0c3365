// Package service is the daemon's side of a backup. docs/design/backup.md has the design.
//
// The [Coordinator] answers dcctl on the admin socket. It makes a cut, renews its leases on all nodes, and finds the
// nodes that can serve its rows and blocks. Every node runs a [Member], which pauses the groups that it leads, holds
// the states of its replicas, and keeps blocks from being deleted while it has a lease. For a large backup it also
// feeds blocks to processes that write packs.
//
// Nothing here is replicated. No lock is held while another node is called. A Member's lock comes before a shard's.
package service

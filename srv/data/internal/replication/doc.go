// Package replication keeps enough good copies of the blocks of one data group. A [Manager] runs on the group's leader
// for one term. It replaces copies that are bad or whose node is gone, empties nodes that drain, removes surplus
// copies, and balances the stores. It also turns copies into the pieces of an erasure code and back, and does the same
// for those. It remembers nothing that a new scan cannot find again. See docs/design/blocks.md#replication and
// docs/design/erasure.md.
//
// It does not delete garbage, and serves no request: srv/data does both.
//
// Lock order: Manager.mu and blockIndex.mu are held briefly, and never together.
package replication

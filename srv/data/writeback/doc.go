// Package writeback is a node's side of `writeback on` in /dc/data (docs/design/writeback.md). A [Cache] wraps the
// client, and passes on all calls about other trees.
//
// Concepts:
//   - A delegation is the exclusive right to some inodes of one data group. The node keeps a copy of their rows, and
//     applies changes to it with the code of the state machine.
//   - The log holds those changes until they are committed, in order and in batches. There is one for all groups.
//   - A session lasts from the first delegation until all are given back together: at a recall, at a limit, after a
//     pause, or when the daemon stops. Without a session nothing runs.
//   - A tree has failed on this node if changes in it were lost. Unlike a power cut, that leaves programs running
//     which rely on them, so it refuses changes until somebody acknowledges the loss.
//
// A change that cannot be deferred waits until the log is committed, and then goes to the leader.
//
// Lock order: Cache.turn, any lock of the mount or of the client's cache, Cache.mu, and the client's lock on open
// files. Nothing waits for another node or for a sync under Cache.mu.
package writeback

// Package survivor is the part of `dcd recover` that runs on each node that has survived the loss of a majority. It
// shows the node's replicas, and forces one to go on as the only voter of its group. Package recovery decides what is
// done, and docs/design/recovery.md has the design.
//
// A [Survivor] works in the same way in a running daemon and on the directory of a stopped one. It reaches both through
// [Node].
//
// Locks: Survivor.mu is held for a whole call, and is taken before the Node's lock.
package survivor

// Package restore turns a backup into the state of the first node of a new cluster.
//
// A backup has every group as a crash of all nodes would have left it. This package stores its blocks and rows, and
// has each state machine remove what belonged to the old nodes. Whatever was under way between groups stays in the
// rows, and the first leaders finish it as they would after that crash. See docs/design/backup.md#restore.
//
// The floor is the number above which all later revisions and fencing tokens lie.
//
// The node's identity, its Raft state and the safety of its directory belong to the [Target].
package restore

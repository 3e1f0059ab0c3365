// Package data serves /dc/data: metadata on the leader of a data group ([Service]), blocks on every node ([Blocks]).
//
// Concepts:
//   - The metadata service turns requests into commands of the data machine, which checks permissions as it applies them, and
//     answers reads from a linearizable view.
//   - Open files are known to the leader by what the mounts say: each open names the mount's session, and every few seconds a mount
//     lists what it has open. An unlinked inode is purged when no session has it open. A new leader purges nothing until it has
//     led for file.OpenGrace, by when every living mount has reported to it; a mount silent for that long loses its claim. So an open costs no
//     command, and unlinked files stay readable across a change of leader.
//   - Blocks that lost their last reference are garbage rows in the state; the leader tells all nodes at once which to delete, a page at a
//     time, and forgets them when the node has. Blocks that were never referenced (their writer died) are found by
//     [Blocks.CollectOrphans], by which a node asks the leader about its old blocks.
//   - A large block comes from its writer to one node, which passes it on to the next while it comes (put.go, docs/design/blocks.md#transfers).
//   - There may be several data groups, each with some of the slots. A change that needs inodes of others borrows them, is decided by one command here, and settles
//     the loans (across.go); leaders finish what others left (loans.go), and move slots (move.go). A node deletes a block only if no group wants it.
//   - Leaders count their calls by slot (load.go). That of data/0 runs the planner, which makes groups and has slots moved (planner.go, plan.go).
//
// Members trust each other with blocks: one may read and delete any block by its name; who may read a file is decided
// where its block names are given out. Workers, and callers whom the policy restricts, pass [Service.Guard].
//
// Lock order: opens.mu is held briefly, and then nothing. It does not route to leaders.
package data

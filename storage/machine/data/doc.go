// Package data is the state machine of a data group: the metadata of /dc/data. It holds inodes, directory entries, which bytes of a
// file lie in which block, and which nodes hold a block; file content itself is in the block stores, except for small files and
// small tails of files, which live in their inode.
//
// Concepts:
//   - an inode has at most one inline run, the lowest layer of its content; extents lie above it and never overlap each other;
//     a byte under neither is zero (a hole);
//   - an inline extent has its bytes in its row, until the leader has moved them to a block;
//   - a block row counts the extents that point into a block and names the nodes that hold it; when the last goes, garbage rows
//     (one a node) ask for its deletion;
//   - an orphan is an inode without names that waits to be purged: at once if no node has it open, else when the last closes it
//     (who has what open is known to the service, not here);
//   - a removal is a tree that has lost its name and is pruned, a bounded number of names a command, with the rights of the one who asked for it
//     (docs/design/files.md#removing-trees);
//   - a version is a row as it was before its first change after a snapshot (docs/design/snapshots.md);
//   - a [Share] is a group's part of the slots, where there are several groups. A command that needs inodes of others runs on a draft, over what those have lent;
//     what it wrote of them is kept as a decision until each lender has settled its loan (docs/design/files.md#several-groups). Slots leave and arrive (docs/design/files.md#moving-slots).
//
// Rows of an inode are keyed by its number, which begins with its slot; blocks, garbage and sums are the whole group's. All times are the
// caller's, carried in the command. Permissions are checked here, in the command that needs them, so that the check and the change are one.
//
// It does not know sessions, open files, block stores or FUSE.
package data

// Package lease keeps the leases on files and directories of one data group, in the memory of its leader: who may answer from memory about which
// inodes, and which changes must not be seen yet because somebody still may. See docs/design/mount.md#leases.
// They are the revocable kind of srv/internal/lease, and follow its rules.
//
// A [Table] lives as long as the replica; it grants between [Table.Lead] and [Table.Resign], and at other times only notes what changes.
// Every change goes through [Table.Applying], before it can be read, and [Table.Applied], after. Everybody who answers about inodes
// calls [Table.Settle] with them between reading and answering.
//
// The table also keeps claims (claims.go): which nodes have a file open for writing, run it, hold unpublished writes
// to it or cache its pages. A claim belongs to a connection and lapses with it.
//
// The leaders of kv groups use a table too, with ids of rows in the place of inodes. They revoke before they propose a
// change ([Table.Exclude]).
//
// There is one lock, the table's; nothing under it blocks.
package lease

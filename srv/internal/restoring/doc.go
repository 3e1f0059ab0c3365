// Package restoring takes what dcctl reads from a backup into a running cluster. See docs/design/restore.md.
//
//   - [Staging] builds a table or topic under another name, and renames it when it is whole.
//   - [Blocks] stores the blocks that `dcd restore --defer-blocks` has left in the backup, and has each group's
//     [Leader] name their nodes.
//
// None of them keeps state between calls, and none reads a backup: its keys and credentials stay with dcctl.
package restoring

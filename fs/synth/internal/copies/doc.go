// Package copies decides what the kernel's size and pages of a synthetic file may be.
//
// Direct I/O covers only read(2). sendfile(2), splice(2) and copy_file_range(2) end at the size of the kernel's inode,
// and read through its pages. All descriptors of the inode share both, and every answer with attributes sets the size.
// A copy is the one version of a file that those pages hold, together with the users that may be reading it.
//
// The caller reports events to an [Inode] and to its [User]s: an open, a read, a write, a close, and attributes that
// are about to be shown. They say what to serve, refuse or hide, and return [Actions] on the kernel. The package does
// no I/O, reads no clock and has no lock.
//
// If the caller does as it is told, these hold (docs/design/synthetic.md#sendfile-and-splice):
//
//  1. The pages have one version, which is served only if the kernel's size does not cut it (user.go, size.go).
//  2. A process that has no descriptor of the inode does not disturb a copy. Its lookup or open gets another inode, or
//     its answer is hidden from the kernel. Only new permissions, SEEK_END and SETATTR cannot be hidden (answers.go).
//  3. Once a process has been shown a stamp by stat(2) of the name, each descriptor that it holds serves that version,
//     if it is still the present one and rule 4 allows it (renew.go).
//  4. Rule 3 ends no copy of another process that is on another inode, or is seen to be midway. An open gets another
//     inode if the usual one is held for copies. On a shared one, the process that has asked is refused pages until
//     that copy is over and it asks again (others.go). A copy that shows no such sign is ended after a pause. It is
//     served no later page of another version, but can read those that others have fetched (renew.go).
//  5. A content that is made for its reader is not begun while a reader of another uid is about to copy (user.go).
//
// Calls need the caller's lock. It performs Actions without that lock, and calls [Inode.Done] after DropPages.
package copies

// Package extract brings parts of a backup into a running cluster. See docs/design/restore.md.
//
// A [Source] streams the rows of the groups that have what is asked for, and keeps those that it needs in scratch
// shards, where the state machines' own code reads them. Changes across groups that the cut left half done are
// concluded there. Files are written with ordinary system calls, and tables, topics and blocks through the admin
// socket.
//
// A [Subtree] reads a live cut in the same way, for a backup of one directory.
//
// Nothing gets its name before it is whole, and a run keeps no state that the next one needs.
package extract

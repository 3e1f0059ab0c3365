// Package turns decides which FUSE connection may have the pages of a database's index
// (docs/design/mount.md#databases).
//
// A connection whose processes use the database is a [Member]. The turn is an exclusive lock, which the caller takes
// and releases. It reports page faults, drops of pages, and what it finds in the index. The Member says whether to
// serve a fault, what to write to the index, and when the lock may go. It does no I/O, reads no clock and has no lock.
//
// A turn goes as follows:
//
//  1. A fault gets [TakeTurn]. The caller locks, and reports [Member.Locked].
//  2. It reads the index, publishes what [Member.Prepare] makes of it, and reports [Member.Begin].
//  3. Faults are served, until another member asks and the turn has lasted as long as [Member.Rest] says.
//  4. The caller drops the pages until the member has no turn, publishes, marks the index as complete if
//     [Member.Complete] says so, and unlocks.
//
// If the caller does as it is told, these hold:
//
//  1. Only the member that has the turn has pages, so all processes see one memory (pages.go).
//  2. An index is marked as complete only if it lacks nothing. Any other is repaired before it is used (index.go).
//  3. A mutex is freed only if its holder is gone, and a thread that waits for one elsewhere is woken (mutexes.go).
//  4. Only an index whose layout is proved is changed or shared. Of two that cannot share, the later one is refused,
//     before it has a page (join.go).
//
// Calls need the caller's lock. One caller at a time may go through steps 1, 2 and 4.
package turns

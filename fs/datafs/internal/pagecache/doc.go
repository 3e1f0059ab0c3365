// Package pagecache knows what the kernel may have cached of an open file, and decides when that must be dropped.
//
// The node's own mount and each task with a sandbox are separate FUSE connections, and each has its own pages and its
// own idea of a file's size. A [File] has one [Conn] for each connection that has it open. The caller reports events,
// asks which connections must drop their pages, and brackets each drop by [Conn.BeginDrop] and [Conn.EndDrop]. A drop
// writes the dirty pages back, removes all pages, and tells the kernel the present size. The package does no I/O and
// reads no clock.
//
// If the caller drops what it is told to, these hold (docs/design/mount.md#pages):
//
//  1. When a change returns, no connection has a page that lacks it, and each that has used pages has the new size.
//     Mappings and splice(2) use both without asking. Other readers get the size within a budget (sizes.go).
//  2. A connection with cached handles hears of new attributes only after its old pages are gone (drop.go).
//  3. A page that is written back undoes no write of somebody else: it has a twin, or was dropped before that write.
//  4. Two connections must not store to the same bytes between their drops. If they do, the one that came to the
//     file later fails (stores.go).
//  5. Stores that were made under a lock stay in the kernel after the unlock only while nobody else uses the file, and
//     are never written back over the work of a later holder (postponed.go).
//
// All methods are safe for concurrent use and do not block. Lock order: the caller's locks, a File, package twins.
package pagecache

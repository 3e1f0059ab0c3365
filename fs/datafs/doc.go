// Package datafs is the room of /dc/data: the cluster filesystem as the kernel sees it. It implements go-fuse's raw interface with
// inode numbers as node ids, keeps nothing of files that nobody has open, and answers every other question from the metadata service.
//
// Concepts:
//   - An inode here is an open file: how often it is open, what is known of its content, and what has been written on this
//     node and not published yet. It lives from the first open to the last release.
//   - A write is visible on this node at once. Other nodes see it when it is published: at close, fsync, or after two
//     seconds. Until then internal/writes owns it, and says what to show (read.go), send (publish.go) or drop.
//   - A flush publishes everything written so far in one command: small data inline in the inode, else as new blocks, written first. So the
//     size never covers data that is not there, and another node sees a prefix of what was written.
//   - A block that is full is sent before a flush asks for it (early.go). Nobody sees it until one has named it.
//   - Blocks of other nodes are fetched in chunks, and ahead of sequential readers (cache.go, readers.go).
//   - Data written to an O_APPEND handle waits apart, as the pending tail; where it goes is decided when its command is applied. Each
//     write(2) stays whole (up to 1 MiB), whoever else appends.
//
// Coherence: each call sees what other nodes had published when it began. The kernel is promised names and attributes for a moment, under
// the service's leases, and loses them before a change returns (internal/kernelcache, docs/design/mount.md#kernel-cache); it checks a file's mtime and size before each cached read.
// A cached handle's kernel hears of those only after its old pages are gone (cached.go).
// Kernels before Linux 5.10 are promised nothing. There one answer is given without asking, to a GETATTR right
// behind the LOOKUP of the same inode by the same thread: the kernel's own permission check within one system call.
//
// Errors of a flush are given to the close, fsync or write that caused it. The data stays until a later flush succeeds or the file is
// released for the last time; data lost beyond that (its inode is gone; an append whose outcome is unknown) is reported
// once to the next call on the file.
//
// flock and fcntl locks are the service's, across nodes (docs/design/locks.md#file-locks). Here they are tied to data: what was written is published before a lock
// goes, the kernel's pages are dropped when one comes after another node's change, and when a file's locks are lost its handles are stale.
//
// Writes of different nodes take effect in the order of their system calls: a node buffers writes only under a claim,
// and publishes them when another node wants it (claims.go, order.go). Claims also make a running program busy on all
// nodes, and have the kernel drop its pages when another node changes a file. Of a mapped page only the bytes that
// were stored are written back (mapped.go).
//
// Each connection has its own pages, and internal/pagecache decides when they go (pages.go). Connections take turns
// at the memory that SQLite and LMDB share (databases.go, internal/turns). Of two that cannot share a mapped file, the
// later one fails (reserved.go, stores_clash.go). An unlock leaves stores in the kernel until somebody else uses the
// file (stores_locked.go).
//
// The leaders judge changes by the policy. What this node answers from memory it judges itself, with their help
// (permit.go). A request on a handle acts as the handle's opener.
//
// Open files outlive the daemon. Suspend describes them (suspend.go), or records do after a crash (crash.go), and
// Resume makes them again without asking any other node (resume.go).
//
// mmap works, except, before Linux 6.6, MAP_SHARED on a descriptor that bypasses the pages (cached.go).
//
// Lock order: an inode's loading turn, its locking turn, its flush turn, its activity, the locks of kernelcache,
// then FS.mu or inode.mu, which are never held together and never across an RPC.
// The service's lock on its claims comes between inode.mu and FS.mu; those of pagecache and twins are taken last.
package datafs

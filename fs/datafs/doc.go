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
//   - Blocks of other nodes are fetched in chunks, and ahead of sequential readers (internal/blocks).
//   - Data written to an O_APPEND handle waits apart, as the pending tail; where it goes is decided when its command is applied. Each
//     write(2) stays whole (up to 1 MiB), whoever else appends.
//
// Coherence: each call sees what other nodes had published when it began. The kernel is promised names and attributes for a moment, under
// the service's leases, and loses them before a change returns (internal/kernelcache, docs/design/mount.md#kernel-cache); it checks a file's mtime and size before each cached read.
// Files that have not changed for a while are promised for minutes (long.go, docs/design/long-entries.md).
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
// (internal/permit). A request on a handle acts as the handle's opener.
//
// Open files outlive the daemon. Suspend describes them (suspend.go), or records do after a crash (crash.go), and
// Resume makes them again without asking any other node (resume.go).
//
// mmap works, except, before Linux 6.6, MAP_SHARED on a descriptor that bypasses the pages (cached.go).
//
// # The parts
//
// This package is the core: inodes, handles, the calls on ordinary files and directories, and their claims, locks,
// pages and databases. An FS is one connection of the kernel, and shared is what all connections of a node have in
// common. write.go and read.go each begin with the path of their call. The parts are packages below internal, which
// cannot see the core's state. parts.go makes them.
//
// These parts have a job of their own. Some call the core, through an interface that the file on the right implements:
//
//	control    the files in .dc: settings, watches, clones, snapshots and rollback   control.go
//	snapshots  the read-only trees of snapshots                                      snapshots.go
//	daemonfs   files by path, for the daemon itself                                  daemon_files.go
//	images     the images of disks                                                   image.go
//	quota      the accounts of quotas                                                quota.go
//	request    the context, the opener and the status of a request                   fs.go
//	trash      where removed names go
//	holders    the volumes that tasks hold, which a rollback or a removal must spare
//	blocks     the caches of blocks, and reading ahead
//	listing    the offsets of open directories
//	longlink   the table and the child process of long entries
//	losses     dropped writes, and the tasks that they end
//	permit     the policy, for what is answered from memory
//
// These decide, and the core acts:
//
//	writes       what is buffered, shown, sent or dropped
//	pagecache    when a kernel's pages must go
//	kernelcache  which names and attributes a kernel may keep
//	turns        whose turn it is at a database
//	unsynced     which blocks an fsync must sync
//
// The rest serves the core or those parts: service, background, extents, fuseattr, marks, twins, dbindex, journal,
// rollback, mountthread and host. sim has only tests. fs/internal/caller tells what is known about a calling process.
//
// # Lock order
//
// A turn is a lock that is held across RPCs, and whose wait a context can end. Locks are taken in this order:
//
//  1. the space of an image (images);
//  2. the turn of a quota's account, under which files are published (quota);
//  3. an inode's loading turn, its locking turn, and its flush turn;
//  4. its activity, and then the locks of kernelcache;
//  5. shared.mu, inode.mu or that of a tree of snapshots, which are never held together and never across an RPC;
//  6. the locks of losses, longlink, pagecache, twins, blocks, trash and request, and the other locks of quota;
//  7. the lock of background.
//
// The service's lock on its claims comes between inode.mu and shared.mu.
// A member's step and an inode's noting are held while files are published, and so come before the flush turn. An
// inode's reserving, FS.reviving and the lock of an open directory come before those of 5.
package datafs

// Package quota finds room in the quotas of directories before a node changes anything (docs/design/quotas.md). The
// leaders count, and this package enforces.
//
// A call takes a [Reservation] from the node's [Accounts], makes its change or buffers it, and releases the
// reservation. An account asks nobody while the node stays within an allowance. Before it refuses, it has the node's
// buffered writes published and reads the usage again. So no method that reserves may be called with the turn of an
// inode.
//
// Lock order: the turn of an account, then the locks of [Core] and [Inode], then Accounts.mu or File.mu, which are
// never held together.
package quota

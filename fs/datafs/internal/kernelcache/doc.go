// Package kernelcache decides which names, attributes, listings and pages of /dc/data the kernel may keep, and takes
// them back before a lease is given up (docs/design/mount.md#kernel-cache).
//
// A [Cache] belongs to one FUSE connection. Its request handlers tell it what they answer, and it gives the time to
// live. A [Set] is the file.Keeper of all connections of a node. The package sends notifications, but serves no request
// and asks no leader.
//
// Quiet files get long entries (docs/design/long-entries.md). long_names.go and long_gate.go decide about them, and
// a [Link] does their I/O.
//
// Lock order: Cache.sending, Cache.mu, then those of [Leases], of the [Link] and of the callbacks. Set.mu is a leaf.
package kernelcache

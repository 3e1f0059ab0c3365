// Package kernelcache decides which names, attributes, listings and pages of /dc/data the kernel may keep, and takes
// them back before a lease is given up (docs/design/mount.md#kernel-cache).
//
// A [Cache] belongs to one FUSE connection. Its request handlers tell it what they answer, and it gives the time to
// live. A [Set] is the file.Keeper of all connections of a node. The package sends notifications, but serves no request
// and asks no leader.
//
// Lock order: Cache.sending, Cache.mu, then those of [Leases] and of the callbacks. Set.mu is a leaf.
package kernelcache

// Package longlink does the I/O for long entries (docs/design/long-entries.md), of which kernelcache decides. It keeps
// their names for the next daemon, runs the notifier, and asks /proc about callers.
//
// Lock order: Link.attaching, Node.mu, table.growing, table.mu. Link.mu is a leaf.
package longlink

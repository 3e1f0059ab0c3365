// Package staging fills a node's directory from a backup so that a crash never leaves half a node. The content is built
// in a directory of its own and then moved up, under a mark that keeps daemons away (docs/design/backup.md).
//
// The functions take the node's directory, and its mount point, which may lie inside. All but [Check] need the caller
// to hold the directory's lock. The package does not know what the files mean.
package staging

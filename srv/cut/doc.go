// Package cut is the client with which a backup reads the cluster. A [Cut] is the state of all groups at one instant.
// It consists of each group's rows and of the blocks that those refer to, and the nodes keep both until it is closed.
//
// The client speaks to one node's admin socket. Package service is the daemon's side, and docs/design/backup.md has
// the design. How a backup is stored is not known here.
package cut

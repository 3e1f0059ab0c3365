// Package disk is the daemon's side of the disks that are mounted on its node (docs/design/disks.md). It serves each
// image as a device, runs a mounter for it, and counts the tasks that use it. It does not decide which node has a disk.
//
// Set.mu is the only lock that is held while another part is called, and never across a call that blocks.
package disk

// Package mounter is the process that keeps one disk mounted on a node (docs/design/disks.md). It is a mode of dc-shim.
//
// It makes every system call that can wait for the disk. The daemon serves the disk, and must make none: a thread that
// waited for it would keep a killed daemon from exiting. For the same reason the mounter never has the FUSE connection.
package mounter

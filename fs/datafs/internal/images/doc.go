// Package images lets the node that holds a disk read and write its image (docs/design/disks.md). It checks the
// holder's token and the bounds, and decides which writes may use the reserve of full stores. The buffer is that of any
// open file.
//
// Lock order: imageSpace.mu, then the turn of a quota, then the locks of the [File].
package images

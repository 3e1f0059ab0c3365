// Package unpacked manages the directory of a node's unpacked images: which are in use, how large they are, and which
// go when the drive fills (docs/design/space.md#caches). It does not know what is in them.
//
// An image is a directory. One caller at a time prepares it, or any number delete it. Its file [WholeFile] is written
// last and deleted first, so an image that a crash or a pause has left half done is never used. No lock is held during
// a system call.
package unpacked

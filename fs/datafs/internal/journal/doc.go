// Package journal tells the metadata of a mounted ext4 filesystem from the content of its files, by watching the writes
// to its device. The kernel names each block of metadata in its journal before it writes that block in place. The
// formats are those of Documentation/filesystems/ext4 in Linux.
//
// The answers only decide who may use reserved space. A wrong one loses no data. Nothing here is safe for concurrent
// use.
package journal

// Package blocks reads the committed content of files (docs/design/blocks.md). Blocks of this node come straight from
// its store. Of others a [Cache] fetches chunks, several at a time and ahead of sequential readers, and keeps the
// latest in memory and more on disk. Blocks never change, so nothing in it is ever stale.
//
// Its two locks, of the chunks and of a file's [Readers], are never held together. Only the lock of package
// background is taken under them.
package blocks

// Package unsynced tells an fsync which blocks of a file it must have synced (docs/design/blocks.md). It makes no call
// and has no lock: the lock of the open file guards its [Blocks].
package unsynced

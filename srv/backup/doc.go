// Package backup is the stored form of backups: it writes a cut of the cluster to a [store.Store], and reads, verifies
// and prunes what is there. docs/design/backup.md describes the format and its reasons.
//
// Concepts:
//   - A [Repository] is a store that holds the backups of one cluster, all encrypted to the same recipients or none.
//   - An [Object] is an immutable file of frames. A frame is compressed, encrypted and checksummed by itself.
//   - A [Manifest] lists every object that one backup needs. It is written last, so a backup exists once it is whole.
//   - The [Rows] of a group are a stack of layers. Each [Layer] edits the rows that those below it produce.
//   - A [Pack] is an object of blocks. The index, which is stored like a group's rows, tells where each block is.
//   - A share is consecutive blocks of a large backup, which a [PackWriter] on some node stores in packs.
//   - The checkpoint is the manifest of an unfinished backup. The next backup builds on it, and nothing else reads it.
//
// A [Writer] holds the store's lock and never needs a private key. Readers take no lock.
//
// It does not know what rows mean, how a cut is made, or how a node is built from a backup.
package backup

// Package block stores immutable file blocks on one node: append-only segment files, an index in memory, checksums on every read.
//
// Concepts:
//   - A [Store] owns a directory. Blocks are written once under a [file.BlockID], read in part, and deleted; they never change.
//   - A segment is a file of records; a record is a header, a CRC32C for each 64 KiB of data, and the data. Records start at multiples of
//     4 KiB, so that a deleted one can be punched out of the file. The newest segment is written to, the others are sealed; a
//     sealed segment without blocks is removed.
//   - A record is compressed where that saves an eighth of its room: each unit of 64 KiB by itself (S2), with a table of where they end. Checksums, sizes
//     and offsets are always those of the block as it was written; only [Stats] tells of it. See docs/design/blocks.md#compression.
//   - The index is in memory, in the order of ids. A checkpoint appends its changes to a journal, with how far each
//     segment has been taken in, and rarely rewrites the whole file from a snapshot. Open reads both, and scans and
//     verifies what lies beyond. What a crash tore is cut off or skipped. See docs/design/block-store.md.
//
// Put returns when the data is in the page cache of this node. Sync makes everything put before durable; callers at the same time share
// one fdatasync. A background round syncs once a second, so that a power cut costs little. After a failed fsync nothing
// can be trusted: the store refuses everything and calls Config.Fatal.
//
// A [Set] joins the store in the node's directory with those on further disks, and outlives the loss of any of those.
// See docs/design/blocks.md#several-drives.
//
// Lock order: checkpointMu before syncMu; those, growMu, extentMu or a decoded's mu before mu or the file cache's mu;
// markMu alone. No I/O is done under mu or the file cache's mu, and no pass over the index.
//
// It does not know files, replicas, or who may read what; which blocks are garbage it is told.
package block

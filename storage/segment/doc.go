// Package segment keeps append-only files of checksummed frames: the bulk of a shard, such as the logs of topics.
//
// A *frame* is the length of its payload, a CRC-32C (four bytes each, big endian) and the payload. The checksum begins with the frame's place, so
// that one which the disk put elsewhere is refused too. A *segment* is frames, one after the other, named by an [ID].
//
// Lock order: Store.mu alone. It is held over writes to the page cache, not over reads and fsyncs.
//
// What it does not do: know how long a segment is, or whether it is still needed. The shard has that in its rows (docs/design/storage.md#segment-files).
package segment

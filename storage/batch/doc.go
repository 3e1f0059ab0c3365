// Package batch encodes messages of one partition. A batch is made and compressed once, by the node that publishes, goes through Raft and into segments as it
// is, and is opened by the node that reads.
//
// A batch is a byte (framing in the lowest two bits, then: compressed, has a priority), three uvarints (see [Head]) and its messages, compressed with
// S2 if that pays. A message is a byte that says which of its optional parts follow, those, and the value; strings have their lengths before them.
//
// Since 0.13 the first byte begins a uvarint, whose higher bits sum up the messages' timestamps (times.go). Earlier
// releases read it as a uvarint too, and ignore those bits.
//
// What it does not do: checksums, which the log and the segments have; offsets and times, which the topic machine gives.
package batch

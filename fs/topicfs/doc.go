// Package topicfs is the tree /dc/topics: topics as directories, their logs as files that are appended to and followed,
// consumer groups as directories whose `next` gives each reader the next message.
//
// Concepts: see docs/man/dc-topics.md for the files and storage/machine/topic for topic, message, offset and lease.
//
// Lines and writes. A message is a line, unless the topic has another framing. When a write(2) to `log` returns, every
// line that it has completed is committed. unfinished.go decides when a last line without a newline ends: with the
// write, after a pause, or at the last close. A line may be as long as the topic's limit for a message.
//
// Reading `next`. One read gives at most one message, in as many reads as the reader likes; the read after its last byte
// acknowledges it and asks for the next. A message of `next` or `take` that was not read to its end goes back
// uncounted, at the close or before its lease runs out (leases.go). One that was stays leased, because the reader may
// be working on it. While there is no leader to ask, `next` and `take` wait.
//
// Restarts. restart_log.go and restart_reader.go keep open files over a restart of the daemon.
//
// Permissions. The files of a topic or group have its owner and mode, so the kernel checks them. perm.go checks the
// modes that are not on the path to a file.
//
// A `log` of several partitions is put together for each who opens it (log.go). Framings other than lines are in srv/dc/message.
//
// What it does not do: choose partitions or know of Raft groups; that is srv/client's.
package topicfs

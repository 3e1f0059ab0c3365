// Package topic is the state machine of a topic group: partitions of topics, and how far consumer groups have got in them.
//
// Concepts:
//   - A [Partition] is [Record]s, a batch of messages each, in segments of the shard. A message has an *offset*, its number, and lies at a *byte* of the
//     file `log`. A [Mark] is a place between two records; a sparse index of marks leads to an offset, a byte or a time (log.go).
//   - A *parcel* is a command for another topic group, kept in an outbox until that has it (parcels.go; docs/design/topics.md#partitions).
//   - A consumer group has a *cursor* in each partition; what that has passed and is not done with is a [Flight]. Who gets which is the leader's decision,
//     stored here (groups.go; docs/design/topics.md#consumer-groups).
//   - *Timers* release delayed messages and forget ids, producers and temporary topics (timers.go). *Garbage* is swept in bounded steps (garbage.go).
//
// No command reads a segment. What needs to (retention, compaction, dealing) is worked out by srv/topic with the exported functions, on a view.
package topic

// Package topic serves topics: logs of messages that are appended to and followed, and consumer groups that hand each message
// to one reader.
//
// Concepts:
//   - [Service] answers requests of the topic groups that this node leads. Changes are commands of storage/machine/topic.
//   - A *term* is this node's time as leader of one. Its *chores* sleep until an event or their time wakes them: timers and garbage (chores.go), retention and
//     compaction (retention.go, compact.go), and a *courier* for each group that parcels go to (courier.go).
//   - A *dealer* is the goroutine of a consumer group in use: it plays the requests that have gathered as one round of package queue, commits
//     that, and wakes the readers that have waited longest (dealer.go).
//
// Lock order: Service.mu and term.mu are never held together, nor over anything that blocks: the apply path takes both.
//
// What it does not do: choose partitions, or put those of several groups together; that is srv/client's.
package topic

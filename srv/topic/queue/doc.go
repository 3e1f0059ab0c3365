// Package queue decides which reader of a consumer group gets which message (docs/design/topics.md#consumer-groups).
//
// Concepts:
//   - A [Queue] is the flights of one consumer group in one Raft group, in memory. A flight is *ready* (by priority, then in the order of admission), *timed*
//     (leased or resting), *dead* (to be sent to the dead-letter topic), or behind an older one with its key.
//   - To *admit* a message is to move a cursor past it and make it a flight. That is done when readers ask, and no further than they need (admit.go).
//   - A [Round] plays requests against a queue and one view, and ends in the command that stores what has changed. Until that is committed nobody
//     may be told anything; if it is not, the queue must be forgotten.
//
// What it does not do: block, lock, or look at a clock. One goroutine owns a queue: a dealer of srv/topic.
package queue

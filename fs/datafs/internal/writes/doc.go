// Package writes owns what has been written to an open file on this node and is not published yet.
//
// The caller reports events to a [File]: a write, the state of the node's claim, a new version, a loss of locks, and a
// commit that succeeds, fails or has no answer. The File says what to show, send or drop. It does no I/O, reads no
// clock and has no lock.
//
// A write is dirty, then sealed for a commit, and then committed or dropped. Appends wait apart, since their place is
// decided by their commit. If the caller does as it is told, these hold (docs/design/files.md#unpublished-writes):
//
//  1. A write is shown from when it is taken, but never over a later write of another node, and never twice (show.go).
//  2. A commit undoes no later write of another node (order.go).
//  3. A write that was made from the file's bytes undoes no write that came meanwhile (take.go).
//  4. An append is committed at most once (send.go).
//  5. A write is committed, or its loss is reported. Until then its writer is listed (loss.go).
//
// Calls need the caller's lock. One caller at a time, who has the turn, may seal, check, send and drop.
package writes

// Package losses remembers the acknowledged writes that a node has dropped, and the tasks that must not go on without
// them (docs/design/losses.md). It keeps marks in a file, from which the next daemon learns what a crash has lost.
//
// A [Task] is one attempt, and the author of its changes. [Losses] has those of a node, and the losses of its files.
// Who owns the buffers and the handles tells it what happens to them, and asks it what to report.
//
// Lock order: Task.mu, then Losses.mu or taskPages.mu, then that of the marks. All may be taken under the caller's
// locks.
package losses

// Package replace keeps readers away from values that are being replaced in several writes.
//
// Every write(2) to a row or a lock file is committed before it returns, so a value that takes several writes passes
// through partial states. The leader of the value's group records each such replacement in a [Tracker], from its
// first write until its writer closes the file or pauses, and readers wait for that.
//
// The records are in the leader's memory only and cost no replicated command. They only delay reads: what a reader
// gets is always the committed state, so losing them with a leader loses no data. [Handovers] bridges that gap.
//
// Lock order: Tracker.mu or Handovers.mu, then nothing.
package replace

package transport

import (
	"time"

	"github.com/hashicorp/raft"

	"missingos/srv/dc/retry"
)

// Raft does not wake a follower's sender at a commit, so the sender polls, at doubling intervals between these two.
const (
	firstCommitPoll = 500 * time.Microsecond
	maxCommitPoll   = 100 * time.Millisecond
)

// keepCommitted cuts the entries for a non-voter to those that are committed, and waits until at least one is.
//
// A non-voter starts no election, but a candidate that has logged its promotion needs its vote. With an uncommitted
// entry it could have a later log than every voter that is alive, and would refuse them all.
func (l *Lane) keepCommitted(id raft.ServerID, a *raft.AppendEntriesRequest) error {
	if l.member == nil || len(a.Entries) == 0 {
		return nil
	}
	poll := retry.Backoff{First: firstCommitPoll, Max: maxCommitPoll}
	// A promotion ends the wait, since the entries may not commit without the new voter.
	for l.has(id, raft.Nonvoter) {
		commit, leads := l.member.CommitIndex(a.Term)
		if !leads {
			return raft.ErrNotLeader
		}
		if commit > a.PrevLogEntry {
			a.Entries = a.Entries[:min(commit-a.PrevLogEntry, uint64(len(a.Entries)))]
			return nil
		}
		if !poll.Wait(l.ctx) {
			return raft.ErrTransportShutdown
		}
	}
	return nil
}

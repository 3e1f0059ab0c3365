package transport

import (
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// A commit needs a majority, and every further copy costs as much as those that count: a message each way, a write, an fsync. So a follower
// whose acknowledgement comes when a majority has the entries already rests for Config.Rest, and then gets all that has come meanwhile in one
// message (docs/design/consensus.md#slower-followers). Raft only sees a slow answer. Those who made the majority do not rest, so a commit waits for one that does only
// if another has stalled, and no longer than its rest.
const (
	// One that was sent this much is catching up, and gains nothing by gathering more.
	restBytes   = 128 * dc.KiB
	restEntries = 256
)

// A match is how far a follower has acknowledged the log of a term.
type match struct{ term, index uint64 }

// spared notes that n has acknowledged r, and tells whether a majority had done so before.
func (l *Lane) spared(n dc.NodeID, r *AppendRequest) bool {
	voters := l.replica.Voters()
	now := match{r.Term, r.PrevIndex + uint64(len(r.Entries))}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.matched == nil {
		l.matched = map[dc.NodeID]match{}
	}
	l.matched[n] = now
	copies := 0
	for _, v := range voters {
		if m := l.matched[v]; v == l.t.cfg.Node || v != n && m.term == now.term && m.index >= now.index {
			copies++
		}
	}
	return copies > len(voters)/2
}

// rest holds back n's acknowledgement of r, if nobody waits for it.
func (l *Lane) rest(n dc.NodeID, r *AppendRequest) {
	if l.t.cfg.Rest <= 0 || l.replica == nil || !l.spared(n, r) || len(r.Entries) >= restEntries {
		return
	}
	size := 0
	for _, e := range r.Entries {
		size += len(e.Data)
	}
	if size < restBytes {
		retry.Sleep(l.ctx, l.t.cfg.Rest)
	}
}

package transport

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"
)

// While members change, replicas differ in whom they take for voters. hashicorp/raft v1.8.0 votes only for those of its own latest configuration, and
// stands only if it is one of them, committed or not. So the one log that could win may be that of a node which gets no votes, or asks for none, and nobody
// is elected ever again. What is here has the longest log win, unless that is of a node which was never a voter by it (docs/design/consensus.md#membership-changes).

var (
	errNoVoter  = errors.New("this replica is not a voter")
	errWithheld = errors.New("a node is not sent the entry that removes it")
)

// removes tells whether entries of a leader's own term, and not committed, leave n out of the members. With them n would not stand any more, and
// refuse its vote to those who lack them and still count on it.
func removes(a *raft.AppendEntriesRequest, n raft.ServerID) bool {
	return slices.ContainsFunc(a.Entries, func(e *raft.Log) bool {
		return e.Type == raft.LogConfiguration && e.Term == a.Term && e.Index > a.LeaderCommitIndex &&
			!slices.ContainsFunc(raft.DecodeConfiguration(e.Data).Servers, func(s raft.Server) bool { return s.ID == n })
	})
}

// mayStand is false of a replica that is no voter by its own log. Raft lets such a one stand if it was handed the leadership, and others do not look.
// And of one that lacks what it knows to be committed: only nodes of the past would elect it.
// And of one that cannot write.
func (l *Lane) mayStand() bool {
	if l.replica == nil {
		return true
	}
	_, last := l.replica.Progress()
	return last >= l.replica.Committed() && l.has(l.self(), raft.Voter) && !l.t.space().Exhausted()
}

// ballot makes of r what has Raft go by the logs alone, whether or not it knows the candidate as a voter; nil if r is to be refused.
//
// A replica of incarnation zero that is empty, or still lacks what it has heard to be committed, may be the second
// with its id: the first has acknowledged entries that this one knows nothing of, and a candidate of that time would
// count it as the same voter.
func (l *Lane) ballot(r *VoteRequest) any {
	h := header(r.From)
	if l.replica != nil {
		servers := l.servers()
		voter := slices.IndexFunc(servers, func(s raft.Server) bool { return s.Suffrage == raft.Voter })
		sender := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.Address) == string(h.Addr) })
		switch {
		case voter < 0 || r.LastIndex < l.replica.Committed():
			return nil
		case r.Pre:
			h.ID = []byte(servers[voter].ID) // Raft looks for ID among its voters, and knows the candidate by Addr
		case !r.Transfer: // which has won no pre-vote, and deposes a leader that lives
			h.ID = nil // as of Raft's earlier versions: it does not look
		case sender >= 0:
			h.ID = []byte(servers[sender].ID)
		}
	}
	if r.Pre {
		return &raft.RequestPreVoteRequest{RPCHeader: h, Term: r.Term, LastLogIndex: r.LastIndex, LastLogTerm: r.LastTerm}
	}
	return &raft.RequestVoteRequest{RPCHeader: h, Term: r.Term, LastLogIndex: r.LastIndex, LastLogTerm: r.LastTerm, LeadershipTransfer: r.Transfer}
}

package transport

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"missingos/srv/dc/retry"
)

// Followers find their leader silent one after the other, and one that has not yet refuses a pre-vote. With equal logs the later of two is then elected. But
// if the earlier has the longer log, as it has whenever the other was resting, each refuses the other, and Raft waits a whole timeout for the next round.
// So a voter that still has a leader is asked again, so many times within Config.Canvass. A pre-vote changes nothing where it is answered.
const canvassTimes = 8

// RequestPreVote asks whether a vote would be given.
func (l *Lane) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if !l.mayStand() {
		return errNoVoter
	}
	r := &VoteRequest{From: l.from(), Group: uint64(l.group), Term: args.Term, LastIndex: args.LastLogIndex, LastTerm: args.LastLogTerm, Pre: true}
	r.Incarnation = recipient(id)
	yielded, began := l.yielded.Load(), time.Now()
	for again := 0; ; again++ {
		var reply *VoteReply
		err := l.call(target, l.backedOff(voteTimeout), func(ctx context.Context, c RaftClient) (err error) {
			reply, err = c.Vote(ctx, r)
			return err
		})
		if err != nil {
			return err
		}
		*resp = raft.RequestPreVoteResponse{RPCHeader: headerOf(target), Term: reply.Term, Granted: reply.Granted}
		hasLeader := !reply.Granted && reply.Term < r.Term // Raft answers with the term that was asked for when it has compared the logs
		if n, _ := ParseServerID(id); !hasLeader {
			l.sawElecting(n)
		}
		// A voter that is slow to answer is not asked as often.
		if !hasLeader || again == canvassTimes || time.Since(began) >= 2*l.t.cfg.Canvass {
			return nil
		}
		// Beside a candidate that this replica would vote for, it could only split the votes.
		if !retry.Sleep(l.ctx, l.t.cfg.Canvass/canvassTimes) || l.yielded.Load() != yielded {
			return nil
		}
	}
}

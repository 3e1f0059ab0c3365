package libraries

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestAPreVoteIsAdmittedByIDAndAttributedByAddress(t *testing.T) {
	reliedOnBy(t, "consensus/transport/members.go", func(r reliance) {
		s := follower(r)
		forged := header("stranger")
		forged.ID = []byte("b")
		r.need(s.preVote(forged, 2, place{1, 1}).Granted, "a stranger gets a pre-vote under the id of a voter")
		r.need(!s.preVote(forged, 2, place{}).Granted, "the logs are still compared")
		s.heartbeat(1)
		r.need(!s.preVote(forged, 2, place{1, 1}).Granted, "the leader's id does not make a stranger the leader")
	})
}

func TestAVoteWithoutAnIDSkipsOnlyTheMembershipCheck(t *testing.T) {
	reliedOnBy(t, "consensus/transport/members.go", func(r reliance) {
		s := follower(r)
		x, y := header("x"), header("y")
		r.need(!s.vote(x, 2, place{1, 1}), "a stranger that gives its id is refused")
		x.ID, y.ID = nil, nil
		r.need(!s.vote(x, 2, place{}), "the logs are still compared")
		r.need(s.vote(x, 2, place{1, 1}), "a stranger without an id gets a vote")
		r.need(!s.vote(y, 2, place{1, 1}), "candidates without an id are told apart by address: one vote in a term")
		s.heartbeat(2)
		r.need(!s.vote(y, 3, place{1, 1}) && s.raft.CurrentTerm() == 2, "a server with a leader ignores the request")
	})
}

func TestARefusedPreVoteTellsWhetherTheVoterHasALeader(t *testing.T) {
	reliedOnBy(t, "consensus/transport/prevote.go", func(r reliance) {
		s := follower(r)
		resp := s.preVote(header("c"), 2, place{})
		r.need(!resp.Granted && resp.Term == 2, "a refusal for a short log has the candidate's term (got %+v)", resp)
		r.need(s.preVote(header("c"), 2, place{1, 1}).Granted, "a pre-vote can be asked for again")
		s.heartbeat(1)
		resp = s.preVote(header("c"), 2, place{1, 1})
		r.need(!resp.Granted && resp.Term == 1, "a refusal for a live leader has the voter's term (got %+v)", resp)
		r.need(s.called("Set") == "SetUint64 CurrentTerm 1", "pre-votes store nothing") // that one is from the start
	})
}

func TestAPreVoteThatFailsCountsAsARefusal(t *testing.T) {
	reliedOnBy(t, "consensus/transport/prevote.go", func(r reliance) {
		s := follower(r)
		s.set(hooks{preVote: func() error { return errUnreachable }})
		time.Sleep(10 * timeout)
		r.need(s.called("RequestPreVote") != "", "an election by timeout begins with pre-votes")
		r.need(s.raft.CurrentTerm() == 1, "an error from RequestPreVote keeps a server from standing for election")
	})
}

func TestTimeoutNowFromTheServerItselfBeginsAnElection(t *testing.T) {
	reliedOnBy(t, "consensus/transport/lane.go", func(r reliance) {
		newServer(r, "a").start().elect()
		got := leader(r).called("Request")
		r.need(got == "RequestVote, transfer true; RequestVote, transfer true",
			"such an election has no pre-votes, and its votes are marked as a transfer (got %q)", got)
	})
}

func TestAShorterTimeoutTakesEffectAtOnce(t *testing.T) {
	reliedOnBy(t, "consensus/urgency.go", func(r reliance) {
		s := follower(r)
		reload := func(d time.Duration) {
			c := s.raft.ReloadableConfig()
			c.HeartbeatTimeout, c.ElectionTimeout = d, d
			r.succeeds(s.raft.ReloadConfig(c))
		}
		s.heartbeat(1)
		reload(time.Hour)
		time.Sleep(10 * timeout)
		r.need(s.called("Request") == "", "a timer that was set before the timeout grew begins no election")
		reload(timeout)
		r.need(s.called("Request") != "", "ReloadConfig wakes a follower whose leader was silent for the new timeout")
	})
}

func TestAnEmptyAppendResetsTheElectionTimer(t *testing.T) {
	reliedOnBy(t, "consensus/transport/lane.go", func(r reliance) {
		s := follower(r)
		s.append(2, place{1, 1}, 1, place{2, 2})
		s.called()
		for range 30 {
			time.Sleep(timeout / 3)
			r.need(s.heartbeat(2), "the main loop accepts a heartbeat that has only a header and a term")
			r.need(s.raft.LastContact().Equal(time.Now()), "a heartbeat sets LastContact")
		}
		got := s.called("")
		r.need(got == "" && s.raft.CommitIndex() == 1 && s.raft.LastIndex() == 2,
			"heartbeats of the known leader change nothing else, so most can be answered in Raft's place (got %q)", got)
	})
}

func TestAVoteIsStoredAsTermThenCandidate(t *testing.T) {
	reliedOnBy(t, "consensus/logstore/group.go", func(r reliance) {
		s := follower(r)
		s.called()
		r.need(s.vote(header("b"), 2, place{1, 1}), `the error text "not found" means that there is no earlier vote`)
		got := s.called("Set")
		r.need(got == "SetUint64 CurrentTerm 2; SetUint64 LastVoteTerm 2; Set LastVoteCand b",
			"a vote for another server is stored under these keys, the candidate last (got %q)", got)
		got = s.elect().called("Set")
		r.need(got == "SetUint64 CurrentTerm 3; SetUint64 LastVoteTerm 3; Set LastVoteCand a",
			"a vote for the server itself is stored in the same way (got %q)", got)
	})
}

func TestAVoterShowsTheNewTermBeforeItVotes(t *testing.T) {
	reliedOnBy(t, "consensus/readindex.go", func(r reliance) {
		s := follower(r)
		response := make(chan raft.RPCResponse) // Raft stops in the middle of responding
		vote := &raft.RequestVoteRequest{RPCHeader: header("b"), Term: 2, LastLogIndex: 1, LastLogTerm: 1}
		s.requests <- raft.RPC{Command: vote, RespChan: response}
		s.called()
		term := s.raft.CurrentTerm()
		granted := (<-response).Response.(*raft.RequestVoteResponse).Granted
		r.need(granted && term == 2, "CurrentTerm has the candidate's term before the vote is sent (got %d)", term)
	})
}

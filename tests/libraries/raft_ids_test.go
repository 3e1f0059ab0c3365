package libraries

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestTwoIDsCannotShareAnAddress(t *testing.T) {
	reliedOnBy(t, "consensus/transport/incarnation.go", func(r reliance) {
		s := leader(r)
		r.need(s.raft.AddNonvoter("c.1", "c", 0, 0).Error() != nil, "a second id with the same address is refused")
		r.succeeds(s.raft.RemoveServer("c", 0, 0).Error())
		s.set(hooks{send: func(to raft.ServerID, _ *appendRequest, _ *appendResponse) error {
			s.note("sent to %s", to)
			return nil
		}})
		r.succeeds(s.raft.AddNonvoter("c.1", "c", 0, 0).Error())
		r.need(strings.Contains(s.called("sent"), "sent to c.1"), "the transport is told which id a request is for")
	})
}

func TestAServerFindsItselfByIDNotByAddress(t *testing.T) {
	reliedOnBy(t, "consensus/incarnation.go", func(r reliance) {
		s := newServer(r, "a")
		s.conf.LocalID = "a.1"
		s.start()
		time.Sleep(10 * timeout)
		r.need(s.raft.State() == raft.Follower && s.raft.CurrentTerm() == 1,
			"a server starts no election in a configuration that has its address under another id")
	})
}

func TestTheIDsInHeadersAreNotChecked(t *testing.T) {
	reliedOnBy(t, "consensus/transport/service.go", func(r reliance) {
		s := newServer(r, "a", "b.1", "c.1").start()
		r.need(s.append(2, place{1, 1}, 0, place{2, 2}), "entries are accepted from a leader that gives a bare node id")
		_, id := s.raft.LeaderWithID()
		r.need(id == "b", "LeaderWithID gives the id of the header (got %q)", id)
		r.need(s.elect().raft.CommitIndex() == 3, "votes and copies count for the server that was asked")
	})
}

func TestATermIsStoredBeforeAnyEntry(t *testing.T) {
	reliedOnBy(t, "consensus/incarnation.go", func(r reliance) {
		s := newServer(r, "a")
		term, _ := s.logs.GetUint64([]byte("CurrentTerm")) // the store in memory does not fail
		r.need(term == 1, "BootstrapCluster stores a term")
		s.logs = raft.NewInmemStore()
		s.set(hooks{storeLogs: func([]*raft.Log) { s.note("StoreLogs") }})
		s.start().called()
		s.append(2, place{}, 0, place{1, 1})
		got := s.called("Set", "StoreLogs")
		r.need(got == "SetUint64 CurrentTerm 2; StoreLogs", "a log without a term has been lost (got %q)", got)
	})
}

func TestARequestToANonVoterMayWaitForACommit(t *testing.T) {
	reliedOnBy(t, "consensus/transport/nonvoter.go", func(r reliance) {
		s := leader(r)
		r.succeeds(s.raft.AddNonvoter("d", "d", 0, 0).Error())
		s.called()
		wait, _ := s.gate()
		s.set(hooks{send: func(to raft.ServerID, req *appendRequest, _ *appendResponse) error {
			if to == "d" && len(req.Entries) > 0 {
				s.note("sent %d after %d", req.Entries[0].Index, req.PrevLogEntry)
				wait()
			}
			return nil
		}})
		s.raft.Apply(nil, 0)
		got := s.called("sent")
		r.need(got == "sent 4 after 3", "the entries of a request follow its previous entry (got %q)", got)
		r.need(s.raft.CommitIndex() == 4, "entries commit while the request to a non-voter blocks")
		s.set(hooks{send: dropEntries})
		s.raft.AddVoter("d", "d", 0, 0)
		s.called()
		r.need(s.raft.GetConfiguration().Configuration().Servers[3].Suffrage == raft.Voter && s.raft.CommitIndex() == 4,
			"GetConfiguration shows a promotion before it is committed")
	})
}

package libraries

import (
	"errors"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

type (
	appendRequest  = raft.AppendEntriesRequest
	appendResponse = raft.AppendEntriesResponse
)

func TestFuturesHaveAFieldThatEndsTheWait(t *testing.T) {
	reliedOnBy(t, "consensus/group.go", func(r reliance) {
		s := leader(r)
		r.succeeds(s.raft.Apply(nil, 0).Error())
		wait, _ := s.gate()
		s.set(hooks{send: dropEntries, snapshot: wait})
		stopped := make(chan struct{})
		close(stopped)
		for _, begin := range []func() raft.Future{
			func() raft.Future { return s.raft.Apply(nil, 0) },
			func() raft.Future { return s.raft.Barrier(0) },
			func() raft.Future { return s.raft.AddNonvoter("d", "d", 0, 0) },
			func() raft.Future { return s.raft.Snapshot() },
			func() raft.Future { return s.raft.LeadershipTransfer() },
		} {
			f := begin()
			synctest.Wait()
			v := reflect.ValueOf(f)
			r.need(v.Kind() == reflect.Pointer && v.Elem().Kind() == reflect.Struct, "%T points to a struct", f)
			field := v.Elem().FieldByName("ShutdownCh")
			r.need(field.CanSet() && field.Type() == reflect.TypeOf(stopped), "%T has a settable ShutdownCh", f)
			field.Set(reflect.ValueOf(stopped))
			r.need(errors.Is(f.Error(), raft.ErrRaftShutdown), "the wait for a %T ends when ShutdownCh is closed", f)
		}
	})
}

func TestABarrierTellsItsIndex(t *testing.T) {
	reliedOnBy(t, "consensus/group.go", func(r reliance) {
		f := leader(r).raft.Barrier(0)
		r.succeeds(f.Error())
		indexed, ok := f.(raft.IndexFuture)
		r.need(ok && indexed.Index() == 3, "the future of a barrier is an IndexFuture with the barrier's index")
	})
}

func TestStoreLogsCanAskForTheStateAndTheVoters(t *testing.T) {
	reliedOnBy(t, "consensus/ahead.go", func(r reliance) {
		s := leader(r)
		s.set(hooks{storeLogs: func(logs []*raft.Log) {
			s.note("StoreLogs %v as %v of %d",
				logs[0].Type, s.raft.State(), len(s.raft.GetConfiguration().Configuration().Servers))
		}})
		r.succeeds(s.raft.RemoveServer("c", 0, 0).Error())
		r.succeeds(s.raft.Apply(nil, 0).Error())
		s.append(3, place{4, 2}, 0, place{5, 3})
		got := s.called("StoreLogs")
		r.need(got == "StoreLogs LogConfiguration as Leader of 3; StoreLogs LogCommand as Leader of 2; "+
			"StoreLogs LogCommand as Follower of 2",
			"inside StoreLogs, State is Leader only for own entries, and the voters are up to date (got %q)", got)
	})
}

func TestACopyCountsWhenTheTransportReturns(t *testing.T) {
	reliedOnBy(t, "consensus/ahead.go", func(r reliance) {
		s := leader(r)
		wait, open := s.gate()
		s.set(hooks{send: func(to raft.ServerID, req *appendRequest, resp *appendResponse) error {
			resp.LastLog = 3
			if len(req.Entries) > 0 && to == "b" {
				wait()
				return nil
			}
			return dropEntries(to, req, resp)
		}})
		f := s.raft.Apply(nil, 0)
		time.Sleep(10 * timeout)
		r.need(s.raft.CommitIndex() == 2, "nothing commits before an AppendEntries with the entry has returned")
		open()
		r.need(s.raft.CommitIndex() == 3, "the leader's own copy counts once StoreLogs has returned")
		r.succeeds(f.Error())
	})
}

func TestAnAcknowledgementWithoutEntriesCommitsNothing(t *testing.T) {
	reliedOnBy(t, "consensus/transport/repeat.go", func(r reliance) {
		s := leader(r)
		s.set(hooks{send: func(_ raft.ServerID, req *appendRequest, resp *appendResponse) error {
			time.Sleep(timeout / 10)
			req.Entries, req.PrevLogEntry, resp.LastLog = nil, 3, 3
			return nil
		}})
		s.raft.Apply(nil, 0)
		time.Sleep(10 * timeout)
		s.set(hooks{send: dropEntries})
		r.need(s.raft.State() == raft.Leader && s.raft.CommitIndex() == 2,
			"a success for a request without entries, which we may invent, counts no copy")
	})
}

func TestRaftGoesOnAfterTheEntriesThatTheTransportLeftInTheRequest(t *testing.T) {
	reliedOnBy(t, "consensus/transport/lane.go", func(r reliance) {
		s := leader(r)
		s.set(hooks{send: dropEntries})
		for range 3 {
			s.raft.Apply(nil, 0)
		}
		synctest.Wait()
		s.set(hooks{send: func(to raft.ServerID, req *appendRequest, resp *appendResponse) error {
			if to != "b" || len(req.Entries) == 0 {
				return dropEntries(to, req, resp)
			}
			req.Entries = req.Entries[:1]
			time.Sleep(time.Millisecond) // for the main loop to take in the last response
			s.note("sent %d, commit %d", req.Entries[0].Index, s.raft.CommitIndex())
			return nil
		}})
		time.Sleep(10 * timeout)
		got := s.called("sent")
		r.need(got == "sent 3, commit 2; sent 4, commit 3; sent 5, commit 4",
			"entries that the transport cuts from a request are not counted, and are sent next (got %q)", got)
	})
}

func TestHeartbeatsAreEmptyAndFrequent(t *testing.T) {
	reliedOnBy(t, "consensus/transport/beat.go", func(r reliance) {
		s := leader(r)
		beats := make(chan time.Time, 1000)
		s.set(hooks{send: func(to raft.ServerID, req *appendRequest, _ *appendResponse) error {
			if to == "b" && req.PrevLogEntry+req.PrevLogTerm+req.LeaderCommitIndex == 0 && len(req.Entries) == 0 {
				beats <- time.Now()
			}
			return nil
		}})
		last := time.Now()
		time.Sleep(10 * timeout)
		r.need(len(beats) > 0, "a heartbeat has no entries, no previous entry and no commit index")
		for range len(beats) {
			at := <-beats
			r.need(at.Sub(last) <= timeout/5, "heartbeats come within a fifth of the timeout (got %v)", at.Sub(last))
			last = at
		}
	})
}

func TestTheEntryThatRemovesAServerCanBeWithheldFromIt(t *testing.T) {
	reliedOnBy(t, "consensus/transport/members.go", func(r reliance) {
		s := leader(r)
		s.set(hooks{send: func(to raft.ServerID, req *appendRequest, resp *appendResponse) error {
			if to == "c" {
				return dropEntries(to, req, resp)
			}
			for _, e := range req.Entries {
				members := raft.DecodeConfiguration(e.Data)
				s.note("sent %v of term %d, commit %d: %v", e.Type, e.Term, req.LeaderCommitIndex, members)
			}
			return nil
		}})
		r.succeeds(s.raft.RemoveServer("c", 0, 0).Error())
		got := s.called("sent")
		r.need(got == "sent LogConfiguration of term 2, commit 2: {[{Voter a a} {Voter b b}]}",
			"a removal is one configuration entry that the transport can decode (got %q)", got)
	})
}

func TestMembersChangeOneAtATimeAfterACommitOfTheTerm(t *testing.T) {
	reliedOnBy(t, "consensus/membership.go", func(r reliance) {
		s := follower(r)
		s.append(1, place{1, 1}, 1) // the configuration is committed
		s.set(hooks{send: dropEntries})
		s.elect()
		err := s.raft.RemoveServer("c", 0, timeout).Error()
		r.need(errors.Is(err, raft.ErrEnqueueTimeout), "no change begins before the term has a commit (got %v)", err)
		s.set(hooks{})
		r.succeeds(s.raft.Barrier(0).Error())
		r.need(s.raft.RemoveServer("c", 2, 0).Error() != nil, "a change that names another configuration is refused")
		s.set(hooks{send: dropEntries})
		s.raft.AddNonvoter("d", "d", 1, 0)
		err = s.raft.RemoveServer("c", 0, timeout).Error()
		r.need(errors.Is(err, raft.ErrEnqueueTimeout), "no change begins before the last is committed (got %v)", err)
	})
}

func TestAddingANonVoterAgainWritesAnEntry(t *testing.T) {
	reliedOnBy(t, "srv/node/reconcile.go", func(r reliance) {
		s := leader(r)
		for range 2 {
			r.succeeds(s.raft.AddNonvoter("d", "d", 0, 0).Error())
		}
		r.need(s.raft.LastIndex() == 4, "a change that changes nothing is still an entry, which wakes replication")
	})
}

func TestOnlyProposalsOutsideTheLogFailAsNotLeader(t *testing.T) {
	reliedOnBy(t, "consensus/propose.go", func(r reliance) {
		s := leader(r)
		s.set(hooks{send: dropEntries})
		logged := s.raft.Apply(nil, 0)
		synctest.Wait()
		s.raft.LeadershipTransfer()
		synctest.Wait()
		err := s.raft.Apply(nil, 0).Error()
		r.need(errors.Is(err, raft.ErrLeadershipTransferInProgress), "a transfer refuses proposals (got %v)", err)
		s.heartbeat(3)
		err = logged.Error()
		r.need(errors.Is(err, raft.ErrLeadershipLost), "a logged proposal fails with ErrLeadershipLost (got %v)", err)
		err = s.raft.Apply(nil, 0).Error()
		r.need(errors.Is(err, raft.ErrNotLeader), "a follower refuses proposals (got %v)", err)
		r.need(s.raft.LastIndex() == 3, "refused proposals are not in the log")
	})
}

func TestTheCommitIndexCoversAnEntryBeforeItIsApplied(t *testing.T) {
	reliedOnBy(t, "consensus/readindex.go", func(r reliance) {
		s := leader(r)
		s.set(hooks{apply: func() { s.note("commit %d", s.raft.CommitIndex()) }})
		r.succeeds(s.raft.Apply(nil, 0).Error())
		got := s.called("commit")
		r.need(got == "commit 3", "CommitIndex includes an entry before it can be acknowledged (got %q)", got)
	})
}

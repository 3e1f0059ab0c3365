package libraries

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestAnAppendMayNameTheLastEntryAsItsPredecessor(t *testing.T) {
	reliedOnBy(t, "consensus/arrivals.go", func(r reliance) {
		s := follower(r)
		s.append(2, place{1, 1}, 0, place{2, 2}, place{3, 2}, place{4, 2}, place{5, 2})
		s.called()
		r.need(s.append(3, place{5, 2}, 0, place{3, 2}, place{4, 3}), "entries need not follow the named predecessor")
		got := s.called("DeleteRange")
		r.need(got == "DeleteRange 4 5" && slices.Equal(s.log(), []place{{1, 1}, {2, 2}, {3, 2}, {4, 3}}),
			"they are compared one by one, and replace the log from the first conflict (got %q, %v)", got, s.log())
		r.need(s.install(place{9, 3}), "a snapshot is installed")
		r.need(s.append(3, place{9, 3}, 0, place{10, 3}), "the snapshot's last entry passes as a predecessor too")
	})
}

func TestStatsTellTheLastEntryAndTheSnapshot(t *testing.T) {
	reliedOnBy(t, "consensus/arrivals.go", func(r reliance) {
		s := follower(r)
		s.install(place{9, 3})
		s.append(4, place{9, 3}, 0, place{10, 4})
		stats := s.raft.Stats()
		for key, want := range map[string]string{
			"last_log_index": "10", "last_log_term": "4", "last_snapshot_index": "9", "last_snapshot_term": "3",
		} {
			r.need(stats[key] == want, "Stats has %s = %s (got %q)", key, want, stats[key])
		}
	})
}

func TestAFollowerIgnoresALowerCommitIndex(t *testing.T) {
	reliedOnBy(t, "consensus/arrivals.go", func(r reliance) {
		s := follower(r)
		s.append(2, place{1, 1}, 2, place{2, 2}, place{3, 2})
		for _, commit := range []uint64{0, 1} {
			r.need(s.append(2, place{3, 2}, commit) && s.raft.CommitIndex() == 2,
				"a request whose commit index we have lowered to %d is accepted and changes nothing", commit)
		}
	})
}

func TestTheAppliedIndexIsUpToDateWhenAnAppendIsAnswered(t *testing.T) {
	reliedOnBy(t, "consensus/arrivals.go", func(r reliance) {
		s := follower(r)
		wait, _ := s.gate()
		s.set(hooks{apply: wait})
		s.append(2, place{1, 1}, 2, place{2, 2}, place{3, 2})
		r.need(s.raft.AppliedIndex() == 2, "AppliedIndex counts committed entries that wait for the state machine")
	})
}

func TestASnapshotThatIsAnsweredWithSuccessIsFollowedByEntries(t *testing.T) {
	reliedOnBy(t, "consensus/arrivals.go", func(r reliance) {
		s := leader(r)
		s.set(hooks{send: func(to raft.ServerID, req *appendRequest, resp *appendResponse) error {
			if to == "b" {
				return nil
			}
			return dropEntries(to, req, resp)
		}})
		r.succeeds(s.raft.Apply(nil, 0).Error())
		r.succeeds(s.raft.Snapshot().Error())
		r.succeeds(s.raft.Apply(nil, 0).Error())
		s.set(hooks{send: func(to raft.ServerID, req *appendRequest, _ *appendResponse) error {
			if len(req.Entries) > 0 {
				s.note("sent %s %d", to, req.Entries[0].Index)
			}
			return nil
		}})
		time.Sleep(10 * timeout)
		got := s.called("InstallSnapshot", "sent")
		r.need(got == "InstallSnapshot c 3; sent c 4",
			"a success, which we may give without installing, makes the leader go on after the snapshot (got %q)", got)
	})
}

func TestApplyBatchGetsCommandsAndConfigurationsOnly(t *testing.T) {
	reliedOnBy(t, "consensus/fsm.go", func(r reliance) {
		s := leader(r)
		r.succeeds(s.raft.Barrier(0).Error())
		r.succeeds(s.raft.Apply(nil, 0).Error())
		r.succeeds(s.raft.RemoveServer("c", 0, 0).Error())
		got := s.called("Apply")
		r.need(got == "ApplyBatch 1 LogConfiguration; ApplyBatch 4 LogCommand; ApplyBatch 5 LogConfiguration",
			"ApplyBatch is never empty, and gets all configurations but no barriers or no-ops (got %q)", got)
	})
}

func TestSnapshotCallsTheStateMachineBetweenBatches(t *testing.T) {
	reliedOnBy(t, "consensus/rebuild.go", func(r reliance) {
		s := leader(r)
		wait, open := s.gate()
		s.set(hooks{apply: wait})
		s.raft.Apply(nil, 0)
		s.called()
		f := s.raft.Snapshot()
		r.need(s.called("Snapshot") == "", "the state machine's Snapshot does not run beside ApplyBatch")
		open()
		r.succeeds(f.Error())
		s.called()
		r.succeeds(s.raft.Snapshot().Error())
		r.need(s.called("Snapshot") == "Snapshot", "it is called even if nothing was applied since the last snapshot")
	})
}

func TestTheLogIsTruncatedAfterPersist(t *testing.T) {
	reliedOnBy(t, "consensus/snapshot.go", func(r reliance) {
		s := leader(r)
		r.succeeds(s.raft.Apply(nil, 0).Error())
		r.succeeds(s.raft.Snapshot().Error())
		got := s.called("Create", "Persist", "Close", "DeleteRange")
		r.need(got == "Create 3; Persist into libraries.sink; Close; DeleteRange 1 3",
			"Persist gets the store's own sink, and returns before the log is truncated (got %q)", got)
	})
}

func TestASnapshotCountsOnlyAfterRestore(t *testing.T) {
	reliedOnBy(t, "consensus/snapshot.go", func(r reliance) {
		s := follower(r)
		s.set(hooks{restore: func() error { return errUnreachable }})
		r.need(!s.install(place{9, 2}) && s.raft.LastIndex() == 1 && s.raft.AppliedIndex() == 0 && len(s.log()) == 1,
			"a Restore that fails refuses the snapshot and leaves the server as it was")
		s.set(hooks{})
		s.called()
		r.need(s.install(place{9, 2}), "the snapshot can be sent again")
		got := s.called("Create", "Persist", "Close", "Open", "Restore", "DeleteRange")
		r.need(got == "Create 9; Close; Open; Restore; DeleteRange 1 1",
			"a received snapshot is closed, opened and restored before a monotonic log is emptied (got %q)", got)
	})
}

func TestAStartTrustsTheListedSnapshot(t *testing.T) {
	reliedOnBy(t, "consensus/pull.go", func(r reliance) {
		s := follower(r)
		s.install(place{9, 2})
		s.append(2, place{9, 2}, 0, place{10, 2})
		r.succeeds(s.raft.Shutdown().Error())
		s.called()
		s.start().append(2, place{10, 2}, 10)
		got := s.called("Restore", "Apply")
		r.need(got == "ApplyBatch 10 LogCommand", "NewRaft restores nothing, and applies what follows (got %q)", got)
	})
}

func TestNothingNewToSnapshotIsNotWrapped(t *testing.T) {
	reliedOnBy(t, "consensus/membership.go", func(r reliance) {
		err := follower(r).raft.Snapshot().Error()
		r.need(errors.Is(err, raft.ErrNothingNewToSnapshot) && errors.Unwrap(err) == nil,
			"the error can be compared with == (got %#v)", err)
	})
}

func TestEntriesKeepTheirEncoding(t *testing.T) {
	reliedOnBy(t, "consensus/logstore/record.go", func(r reliance) {
		types := []raft.LogType{raft.LogCommand, raft.LogNoop, raft.LogBarrier, raft.LogConfiguration}
		r.need(slices.Equal(types, []raft.LogType{0, 1, 4, 5}), "entry types keep their numbers (got %d)", types)
		got := hex.EncodeToString(raft.EncodeConfiguration(configuration("a")))
		r.need(got == "81a7536572766572739183a741646472657373a161a24944a161a8537566667261676500",
			"configurations in logs and messages keep their encoding (got %s)", got)
	})
}

func TestConfigurationsKeepTheirJSON(t *testing.T) {
	reliedOnBy(t, "consensus/snapshot.go", func(r reliance) {
		servers := []raft.Server{{Suffrage: raft.Nonvoter, ID: "a", Address: "b"}}
		got, err := json.Marshal(raft.Configuration{Servers: servers})
		r.succeeds(err)
		r.need(string(got) == `{"Servers":[{"Suffrage":1,"ID":"a","Address":"b"}]}`,
			"the file SNAPSHOT stores a Configuration under its Go field names (got %s)", got)
	})
}

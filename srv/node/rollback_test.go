package node

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"missingos/consensus"
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestAnOldCopyGivesOutNoMarkUntilItGivesUpAReplica(t *testing.T) {
	h := startRun(t, t.TempDir())
	if m := h.publicMark(); m != nil {
		t.Fatalf("a run that has not met its peers gives out %v", m)
	}
	h.public.Store(true)
	if err := h.rollBack(3, &dcpb.Mark{Run: 2}, []dc.GroupID{1, 5}); err != nil || h.publicMark() != nil {
		t.Fatalf("a suspended node gives out %v; error %v", h.publicMark(), err)
	}
	if err := h.release(1); err != nil || h.publicMark().GetEpoch() != 1 {
		t.Fatalf("after a release it gives out %v; error %v", h.publicMark(), err)
	}
}

func TestOnlyAMemberCanSuspendANodeAndDoesSoAtOnce(t *testing.T) {
	g := &greeter{history: startRun(t, t.TempDir()), removed: func(n dc.NodeID) bool { return n == 4 }}
	unknown := &dcpb.Mark{Run: 7, Daemon: 2}
	for _, v := range []*dcpb.Verdict{{Seen: unknown}, {Original: "elsewhere:1"}} {
		if err := g.obey(4, v); err != nil || g.suspended(1) || g.refused.Load() {
			t.Fatalf("the verdict %v of a removed node is obeyed: %v", v, err)
		}
	}
	if err := g.obey(3, &dcpb.Verdict{Seen: unknown}); !errors.Is(err, errOldCopy) || !g.suspended(1) {
		t.Fatalf("after a member's verdict: error %v, suspended %v", err, g.suspended(1))
	}
}

func TestQuarantineMarksTheReplicaAsLostAndCanBeRepeated(t *testing.T) {
	dir, quiet := t.TempDir(), slog.New(slog.DiscardHandler)
	h := startRun(t, dir)
	host := consensus.NewHost(consensus.HostConfig{Node: 2, LogDir: filepath.Join(dir, logDir), Log: quiet})
	t.Cleanup(func() { _ = host.Close(t.Context()) })
	r := &replicas{dir: filepath.Join(dir, groupsDir), host: host, greeter: &greeter{history: h}}
	n := &Node{log: quiet, history: h, replicas: r}
	const stored, gained = 5, 6
	if err := os.MkdirAll(filepath.Join(r.path(stored), "shard"), 0o700); err != nil {
		t.Fatal(err)
	}
	if r.mayHaveLost(gained) {
		t.Error("a node that was never rolled back takes a new replica for a lost one")
	}
	if err := h.rollBack(3, &dcpb.Mark{Run: 2}, []dc.GroupID{stored}); err != nil {
		t.Fatal(err)
	}
	if !r.mayHaveLost(gained) {
		t.Error("a replica that the old copy does not know is taken for a new one")
	}
	for range 2 {
		if err := n.quarantine(stored); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(r.path(stored), "raft", "LOST")); err != nil {
			t.Error(err)
		}
		if kept, _ := filepath.Glob(filepath.Join(dir, asideDir, "*", "shard")); len(kept) != 1 {
			t.Errorf("kept states: %v", kept)
		}
	}
}

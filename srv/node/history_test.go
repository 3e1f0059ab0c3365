package node

import (
	"bytes"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// startRun opens the history in dir as a new daemon does, and meets a peer.
func startRun(t *testing.T, dir string) *history {
	t.Helper()
	h, err := openHistory(dir, slog.New(slog.DiscardHandler))
	if err == nil {
		err = h.begin()
	}
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func advanced(t *testing.T, h *history) *dcpb.Mark {
	t.Helper()
	if err := h.advance(); err != nil {
		t.Fatal(err)
	}
	return h.mark()
}

func copyOf(t *testing.T, dir string) string {
	t.Helper()
	to := t.TempDir()
	if err := os.CopyFS(to, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	return to
}

func TestACopyCoversOnlyTheMarksFromBeforeItWasMade(t *testing.T) {
	dir := t.TempDir()
	h := startRun(t, dir)
	before := advanced(t, h)
	snapshot := copyOf(t, dir)
	sameRun := advanced(t, h)
	nextRun := startRun(t, dir).mark()

	for start := range 5 { // the copy's own runs and counts pass those of the original
		old := startRun(t, snapshot)
		for range 3 {
			advanced(t, old)
		}
		if !old.covers(nil) || !old.covers(before) || old.covers(sameRun) || old.covers(nextRun) {
			t.Fatalf("start %d: the copy covers the earlier mark %v, and the later ones %v and %v",
				start, old.covers(before), old.covers(sameRun), old.covers(nextRun))
		}
	}
	h = startRun(t, dir)
	if !h.covers(before) || !h.covers(sameRun) || !h.covers(nextRun) {
		t.Fatal("the original is taken for an old copy after a crash")
	}
}

func TestAMarkThatCannotBeStoredIsNotGivenOut(t *testing.T) {
	dir := t.TempDir()
	h := startRun(t, dir)
	if err := os.Mkdir(h.path+".tmp", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := h.advance(); err == nil || h.mark().Count != 0 {
		t.Fatalf("mark %v after error %v", h.mark(), err)
	}
}

func TestARollbackForgivesTheLostStateButNotASecondRestore(t *testing.T) {
	dir := t.TempDir()
	startRun(t, dir)
	first, second := copyOf(t, dir), copyOf(t, dir)
	h := startRun(t, dir)
	early, late := h.mark(), advanced(t, h)

	h = startRun(t, first)
	if err := h.rollBack(3, early, []dc.GroupID{1, 5}); err != nil {
		t.Fatal(err)
	}
	if err := h.release(1); err != nil {
		t.Fatal(err)
	}
	h = startRun(t, first)
	if !h.covers(late) || !laterMark(h.mark(), late) {
		t.Errorf("mark %v does not supersede %v", h.mark(), late)
	}
	if h.suspended(1) || !h.suspended(5) {
		t.Errorf("suspended after a restart: %v", h.durable.Load().Suspended)
	}
	if startRun(t, second).covers(h.mark()) {
		t.Error("the same copy is not noticed when it is restored again")
	}
}

func TestAFullHistoryDropsItsOldestRunWithoutAnAlarm(t *testing.T) {
	dir := t.TempDir()
	h := startRun(t, dir)
	oldest := h.mark()
	if err := h.change(func(s *dcpb.History) bool {
		for run := uint64(2); run <= maxRuns; run++ {
			s.Runs = append(s.Runs, &dcpb.Mark{Run: run, Daemon: 2 * run})
		}
		return true
	}); err != nil {
		t.Fatal(err)
	}
	h = startRun(t, dir)
	if runs := h.durable.Load().Runs; len(runs) != maxRuns || runs[0].Run != 2 || !h.covers(oldest) {
		t.Fatalf("%d runs from %v; the dropped one is covered: %v", len(runs), runs[0], h.covers(oldest))
	}
}

func flipBit(t *testing.T, path string, at int) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err == nil {
		b[at] ^= 0x40
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestADamagedHistoryVouchesForNothing(t *testing.T) {
	dir := t.TempDir()
	h := startRun(t, dir)
	seen := advanced(t, h)
	flipBit(t, h.path, 3)
	if startRun(t, dir).covers(seen) {
		t.Fatal("a damaged history is believed")
	}
}

func TestMarksOfPeersSurviveARestartAndDamageAccusesNobody(t *testing.T) {
	dir := t.TempDir()
	open := func() *peerMarks {
		p, err := openPeerMarks(dir, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = p.close() })
		return p
	}
	mark := &dcpb.Mark{Epoch: 1, Run: 2, Daemon: 77, Count: 9}
	p := open()
	for _, n := range []dc.NodeID{2, 3, 20_000} {
		p.remember(n, mark)
		p.remember(n, &dcpb.Mark{Epoch: 1, Run: 2, Daemon: 77, Count: 8}) // a late answer
	}
	flipBit(t, filepath.Join(dir, peerMarksFile), 3*markSlotBytes+32)
	p = open()
	for n, want := range map[dc.NodeID]*dcpb.Mark{2: mark, 3: nil, 4: nil, 20_000: mark, 20_001: nil} {
		if got := p.latest(n); !proto.Equal(got, want) {
			t.Errorf("node %d: mark %v, want %v", n, got, want)
		}
	}
}

func FuzzMarkFormats(f *testing.F) {
	f.Add(encodeMarkSlot(2, &dcpb.Mark{Run: 1, Daemon: 5}))
	f.Add(withChecksum([]byte{8, 1}))
	f.Add([]byte{0, 2, 8, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		if m := decodeMarkSlot(2, b); m != nil && !bytes.Equal(encodeMarkSlot(2, m), b) {
			t.Errorf("slot %x is read as %v", b, m)
		}
		if s, err := decodeHistory(withChecksum(bytes.Clone(b))); err == nil {
			h := &history{daemon: 1}
			h.durable.Store(s)
			h.covers(&dcpb.Mark{Run: 1})
		}
		in := bytes.NewReader(b)
		err := exchange(struct {
			io.Reader
			io.Writer
		}{in, io.Discard}, &dcpb.Hello{}, &dcpb.Hello{})
		if read := len(b) - in.Len(); err == nil && read != 2+int(b[0])<<8+int(b[1]) {
			t.Errorf("a greeting of %x reads %d bytes", b, read)
		}
	})
}

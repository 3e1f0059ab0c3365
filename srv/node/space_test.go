package node

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

func TestTheBallastOutlastsAProgramThatFillsTheDisk(t *testing.T) {
	dir := t.TempDir()
	if err := unix.Mount("small", dir, "tmpfs", 0, "size=128m"); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
	s, err := newSpace(dir, "n1", 96*dc.MiB, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	filler, err := os.Create(filepath.Join(dir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	defer filler.Close()
	look := func() {
		t.Helper()
		if err := s.measure(false); err != nil {
			t.Fatal(err)
		}
	}
	fill := func() {
		for piece, err := make([]byte, dc.MiB), error(nil); err == nil; look() {
			_, err = filler.Write(piece)
		}
	}
	for s.addBallast() {
	}

	fill()
	if _, err := s.checkReserve(); !errors.Is(err, dc.NoSpace) || s.check() != nil {
		t.Fatalf("without a free byte: %v and %v, want a node that is full, but not exhausted", err, s.check())
	}
	if err := s.makeRoom(); err != nil || s.state.Load().free.bytes < working.bytes {
		t.Fatalf("%d bytes are free for a write: %v", s.state.Load().free.bytes, err)
	}

	s.release(24 * dc.MiB)
	if now := s.state.Load(); now.free.bytes < 24*dc.MiB || now.ballast.bytes == 0 {
		t.Fatalf("%d bytes are free for a compaction, and %d of ballast are left", now.free.bytes, now.ballast.bytes)
	}

	for s.state.Load().ballast.inodes > 0 {
		_ = s.makeRoom()
		fill()
	}
	if err := s.makeRoom(); !errors.Is(s.check(), dc.NoSpace) || err == nil || !isShortage(err) {
		t.Fatalf("without ballast: %v and %v, want an exhausted node", s.check(), err)
	}

	if err := filler.Truncate(0); err != nil {
		t.Fatal(err)
	}
	if look(); s.isFull() || !s.addBallast() {
		t.Errorf("with space: full %v, ballast %+v", s.isFull(), s.state.Load().ballast)
	}
}

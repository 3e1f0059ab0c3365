package auditheld

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"missingos/srv/dc"
	"missingos/srv/segment"
)

func anySpace(uint64) error { return nil }

func tail(name string) segment.File { return segment.File{Name: name, End: time.Unix(1, 0)} }

func TestPiecesMayBeRepeatedButLeaveNoGap(t *testing.T) {
	dir := t.TempDir()
	for _, c := range []struct {
		off   int64
		piece string
		want  int64
	}{{2, "cd", 0}, {0, "ab", 2}, {0, "a", 2}, {1, "bcd", 4}, {5, "f", 4}, {4, "e", 5}} {
		got, err := Open(dir, anySpace).Put("n1", tail("t"), c.off, []byte(c.piece))
		if got != c.want || err != nil {
			t.Errorf("%q at %d: got %d, %v, want %d", c.piece, c.off, got, err, c.want)
		}
	}
	got, err := os.ReadFile(filepath.Join(dir, "n1", "t~1~0"))
	if string(got) != "abcde" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestNoNameLeadsOutOfTheDirectory(t *testing.T) {
	s := Open(filepath.Join(t.TempDir(), "audit", "held"), anySpace)
	for node, name := range map[string]string{"n1": "../t", "..": "t", "a/b": "t", "": "t"} {
		_, err := s.Put(node, tail(name), 0, []byte("x"))
		if !errors.Is(err, dc.Invalid) {
			t.Errorf("%q of %q: %v", name, node, err)
		}
	}
}

func TestWhatIsHeldIsBounded(t *testing.T) {
	put := func(s *Store, node string, f segment.File, want error) {
		t.Helper()
		_, err := s.Put(node, f, 0, []byte("x"))
		if !errors.Is(err, want) {
			t.Errorf("%s of %s: got %v, want %v", f.Name, node, err, want)
		}
	}
	dir := t.TempDir()
	fill := func(node string, room int64) {
		t.Helper()
		put(Open(dir, anySpace), node, tail("t"), nil)
		if err := os.Truncate(filepath.Join(dir, node, "t~1~0"), maxNodeBytes-fileCost-room); err != nil {
			t.Fatal(err)
		}
	}
	fill("n0", fileCost+1)
	s := Open(dir, anySpace)
	put(s, "n0", segment.File{Name: "t-sealed", Size: 1}, nil) // which frees the room of its tail
	put(s, "n0", tail("u"), nil)

	dir = t.TempDir()
	fill("n0", 0)
	put(Open(dir, anySpace), "n0", tail("u"), dc.NoSpace)
	for n := 1; n < maxBytes/maxNodeBytes; n++ {
		fill(fmt.Sprint("n", n), 0)
	}
	put(Open(dir, anySpace), "other", tail("t"), dc.NoSpace)
	put(Open(t.TempDir(), func(uint64) error { return dc.NoSpace }), "n1", tail("t"), dc.NoSpace)
}

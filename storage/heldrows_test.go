package storage

import (
	"fmt"
	"slices"
	"testing"
)

// heldRows reads a held state with one call for each row.
func heldRows(t *testing.T, h *Held) (rows []string) {
	t.Helper()
	for after, done := []byte(nil), false; !done; {
		var err error
		done, err = h.Rows(after, func(key []byte, meta byte, value []byte) bool {
			rows, after = append(rows, fmt.Sprintf("%q %d %x", key, meta, value)), slices.Clone(key)
			return false
		})
		must(t, err)
	}
	return rows
}

func TestHeldRowsOutlastDroppedSegmentsAndHibernation(t *testing.T) {
	s := mustOpen(t, t.TempDir(), shelfConfig(t))
	defer mustClose(t, s)
	s.reaper.stop() // the test says when
	s.Apply([]Entry{entry(1, "append 1 10", "append 2 10", "add n 1")})
	h, err := s.Hold(1, 0)
	must(t, err)
	want := heldRows(t, h)

	s.Apply([]Entry{entry(2, "drop 1", "append 2 10", "append 3 10", "add n 1")})
	s.reap()
	putOnShelf(t, s)
	must(t, s.Ready())
	s.reap()
	if got := heldRows(t, h); !slices.Equal(got, want) || len(want) < 5 {
		t.Errorf("got the rows %q, want %q", got, want)
	}

	h.Release()
	if s.reap(); len(segmentFiles(t, s.dir)) != 2 {
		t.Errorf("after the release, the segments are %v", segmentFiles(t, s.dir))
	}
}

package storage

import (
	"errors"
	"iter"
	"testing"

	"missingos/srv/dc"
)

func TestAPreviewShowsLaterEntriesAndChangesNothing(t *testing.T) {
	s := mustOpen(t, t.TempDir(), testConfig(t))
	defer mustClose(t, s)
	s.Apply([]Entry{entry(1, "set a 1", "set b 1")})
	before := mustHash(t, s)
	p, err := s.Preview(func(m Mark) iter.Seq2[Entry, error] {
		return func(yield func(Entry, error) bool) { yield(entry(int(m.Index)+1, "del a", "set c 2"), nil) }
	})
	if err != nil {
		t.Fatal(err)
	}
	got := ""
	rows := func(r Reader) error {
		for k, v := range r.Scan(Span{}) {
			got += string(k) + string(v)
		}
		return nil
	}
	if err := p.View(rows); err != nil || got != "b1c2" {
		t.Errorf("the preview has %q, %v, want b1c2", got, err)
	}
	if mustHash(t, s) != before || s.Applied() != 1 {
		t.Error("the shard has changed")
	}
	s.Apply([]Entry{entry(2, "set d 3")})
	if err := p.View(rows); !errors.Is(err, dc.Stale) {
		t.Errorf("a preview of a shard that has moved on: %v, want stale", err)
	}
}

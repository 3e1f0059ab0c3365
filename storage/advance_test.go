package storage

import (
	"fmt"
	"testing"
)

// paced is a toy whose command "look" scans all, and calls back before and after that.
type paced struct{ around func() }

func (p paced) Apply(tx Tx, body []byte) ([]byte, error) {
	if string(body) != "look" {
		return toy{}.Apply(tx, body)
	}
	p.around()
	p.around()
	for range tx.Scan(Span{Start: []byte("k"), End: []byte("l")}) {
	}
	p.around()
	return nil, nil
}

func TestAnApplyAdvancesByEntriesAndByDeletedRowsButNotByViews(t *testing.T) {
	var s *Shard
	var got []bool
	cfg := testConfig(t)
	s, err := Open(t.TempDir(), paced{func() {
		pinned, err := s.Pin()
		if err != nil {
			t.Error(err)
			return
		}
		defer pinned.Release()
		wantScan(t, pinned, Span{Start: []byte("k"), End: []byte("l")}, nil)
		got = append(got, s.Advances())
	}}, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	s.Apply([]Entry{entry(1, "set k1 v")})
	s.Apply([]Entry{entry(2, "del k1")})
	s.Advances()
	s.Apply([]Entry{entry(3, "set a v"), entry(4, "look")})
	if fmt.Sprint(got) != "[true false true]" {
		t.Errorf("after an entry, a view and a scan: %v", got)
	}
}

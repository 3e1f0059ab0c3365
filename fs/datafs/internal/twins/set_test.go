package twins

import (
	"testing"

	"missingos/srv/dc/file"
)

// The kernel was given "....", and writes "S..." back.
func TestMergeUndoesNoOtherWrite(t *testing.T) {
	elsewhere := &Doubt{Known: true, Changed: []file.Range{{From: pageBytes, To: pageBytes + 1}}}
	for _, tt := range []struct {
		name          string
		wanted        bool
		room          int // for twins at a restart
		doubt         *Doubt
		older         bool
		present, want string
		refused       bool
	}{
		{name: "a twin", wanted: true, room: 1, present: ".B..", want: "SB.."},
		{name: "a later store", wanted: true, room: 1, present: "B...", want: "S..."},
		{name: "an earlier store", wanted: true, room: 1, older: true, present: "B...", want: "B..."},
		{name: "a checksum that holds", wanted: true, present: "....", want: "S..."},
		{name: "a checksum that differs", wanted: true, present: ".B..", want: ".B..", refused: true},
		{name: "unknown changes", doubt: &Doubt{}, present: ".B..", want: ".B..", refused: true},
		{name: "changes of another page", doubt: elsewhere, present: "....", want: "S..."},
	} {
		before, after := NewSet(new(Store)), NewSet(new(Store))
		before.Gave(0, []byte("...."), tt.wanted)
		for _, page := range before.Save(&tt.room) {
			after.Restore(page)
		}
		merged := []byte(tt.present)
		refused := after.Merge(merged, 0, []byte("S..."), tt.doubt, tt.older)
		if string(merged) != tt.want || (len(refused) > 0) != tt.refused {
			t.Errorf("%s: got %q and the refusals %v, want %q", tt.name, merged, refused, tt.want)
		}
	}
}

func TestADropKeepsTheTwinsOfLaterPages(t *testing.T) {
	s, page := NewSet(new(Store)), []byte("page")
	s.Gave(0, page, true)
	began := s.Now()
	s.Gave(pageBytes, page, true)
	s.Dropped(began)
	if s.Covers(0, page) || !s.Covers(pageBytes, page) || s.store.heap != pageBytes {
		t.Errorf("the twins are %v, in %d bytes; want only that of the second page", s.pages, s.store.heap)
	}
}

func TestAWriteThatTheTwinLacksIsNoStore(t *testing.T) {
	for _, c := range []struct {
		name, page, file, want string
		older                  bool
	}{
		{"it does not undo a later write", "wS", "B.", "BS", false},
		{"a store replaces it", "S.", "wB", "SB", true},
	} {
		s := NewSet(new(Store))
		s.Gave(0, []byte(".."), true)
		s.Writing(0, []byte("w"))
		s.Wrote(0, []byte(".."), true, true) // a page that lacks the write
		got := []byte(c.file)
		clash := s.Clash(got, 0, []byte(c.page))
		if s.Merge(got, 0, []byte(c.page), nil, c.older); clash || string(got) != c.want {
			t.Errorf("%s: got %q, want %q; clash: %v", c.name, got, c.want, clash)
		}
	}
}

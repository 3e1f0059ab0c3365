package ranges

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

var lists = []struct{ list, names, folded string }{
	{"", "", ""},
	{"n3,n1,n2,n1", "n3 n1 n2 n1", "n[1-3]"},
	{"n[8-11,20],db,n", "n8 n9 n10 n11 n20 db n", "db,n,n[8-11,20]"},
	{"n[08-10].eu,n7.eu", "n08.eu n09.eu n10.eu n7.eu", "n[7,08-10].eu"},
	{"r[1-2]n[1-2]", "r1n1 r1n2 r2n1 r2n2", "r1n[1-2],r2n[1-2]"},
	{"n[5]", "n5", "n5"},
	{"n1234567890[1-2]", "n12345678901 n12345678902", "n12[345678901-345678902]"},
}

func TestExpandAndFold(t *testing.T) {
	for _, c := range lists {
		names, err := Expand(c.list, 7)
		if err != nil || strings.Join(names, " ") != c.names || Fold(names) != c.folded {
			t.Errorf("%q: got %q, %q, %v; want %q, %q", c.list, names, Fold(names), err, c.names, c.folded)
		}
	}
}

func TestBadListsAreRefused(t *testing.T) {
	for _, list := range []string{"n[", "n]", "n[]", "n[3-1]", "n[1-]", "n[1,,2]", "n[a]", "n[[1]]", ",", "a b"} {
		if names, err := Expand(list, 7); err == nil || errors.Is(err, ErrTooMany) {
			t.Errorf("%q: got %q, %v", list, names, err)
		}
	}
	for _, list := range []string{"n[1-8]", "n[1-7],a", "[0-999999999][0-999999999]"} {
		if _, err := Expand(list, 7); !errors.Is(err, ErrTooMany) {
			t.Errorf("%q: got %v, want ErrTooMany", list, err)
		}
	}
}

func TestNumbers(t *testing.T) {
	if got, want := Numbers([]uint32{7, 10, 9, 0, 1, 2, 3, 3}), "0-3,7,9-10"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzFoldKeepsTheSet(f *testing.F) {
	for _, c := range lists {
		f.Add(c.list)
	}
	f.Fuzz(func(t *testing.T, list string) {
		names, _ := Expand(list, 1000)
		again, err := Expand(Fold(names), 1000)
		slices.Sort(names)
		slices.Sort(again)
		if err != nil || !slices.Equal(again, slices.Compact(names)) {
			t.Errorf("%q: got %q, %v", list, again, err)
		}
	})
}

package service

import (
	"slices"
	"testing"
)

func TestOnlyFormerNodesThatMayHaveWantedLinesAreListed(t *testing.T) {
	empty, old, recent := formerName{name: "a"}, formerName{name: "b"}, formerName{name: "c"}
	latest, unseen, gone := formerName{name: "d"}, formerName{name: "e"}, formerName{name: "f"}
	known := map[formerName]int64{empty: 0, old: 5, recent: 20, latest: 30, gone: 40}
	wanted, last := selectFormer([]formerName{empty, old, recent, latest, unseen}, known, 10)
	if want := []formerName{unseen, latest, recent}; !slices.Equal(wanted, want) || len(last) != 4 {
		t.Errorf("got %v and %v, want %v and four keys", wanted, last, want)
	}
}

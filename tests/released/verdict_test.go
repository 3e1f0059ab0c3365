package main

import (
	"io"
	"testing"
	"time"
)

// resultOf reads a cell as the report prints it.
func resultOf(text string) result {
	outcomes := map[string]outcome{}
	for o, letter := range letters {
		outcomes[letter] = o
	}
	at := func(i int) part { return part{Outcome: outcomes[text[i:i+1]]} }
	return result{First: at(0), Newcomer: at(1), Data: at(2)}
}

var (
	safeCell   = cell{&row{name: "safe"}, writer, placesShared[1]}
	unsafeCell = cell{&row{name: "unsafe", unsafe: "a reason"}, writer, placesShared[1]}
)

func TestOnlyAWorseOutcomeFails(t *testing.T) {
	onHost, byItself := cell{unsafeCell.row, writer, placesShared[0]}, cell{safeCell.row, alone, placesAlone[0]}
	for _, test := range []struct {
		cell         cell
		release, now string
		want         verdict
	}{
		{safeCell, "...", "...", fine},
		{safeCell, ".r.", "...", fine},
		{safeCell, ".r.", ".r.", fine},
		{safeCell, "D.X", ".r.", fine},
		{safeCell, "...", ".r.", newlyRefused},
		{unsafeCell, "...", ".r.", refusedAsKnown},
		{onHost, "...", ".r.", newlyRefused},
		{unsafeCell, "...", "..X", worse},
		{unsafeCell, ".r.", "Dr.", worse},
		{safeCell, ".r.", ".D.", worse},
		{safeCell, ".r.", ".H.", worse},
		{safeCell, ".D.", ".W.", worse},
		{safeCell, ".D.", "D..", worse},
		{safeCell, "W..", "W.X", worse},
		{safeCell, ".D.", ".H.", stillHarmful},
		{unsafeCell, ".HH", "DW.", stillHarmful},
		{safeCell, "WWX", "W..", stillHarmful},
		{safeCell, "D--", "D--", worse},
		{byItself, "W-.", "W-.", worse},
		{byItself, "D--", ".-.", fine},
	} {
		got := judge(test.cell, resultOf(test.release), resultOf(test.now))
		if got != test.want {
			t.Errorf("%v, from %s to %s: got %q, want %q", test.cell, test.release, test.now, got, test.want)
		}
	}
}

func TestEachReleaseCountsAndCostsDoNot(t *testing.T) {
	tableWith := func(text string, cpu time.Duration) table {
		r := resultOf(text)
		r.CPU = cpu
		return table{Cells: map[string]result{safeCell.String(): r}}
	}
	right, harmed, slow := tableWith("...", 1), tableWith("D..", 1), tableWith("...", 100)
	for name, test := range map[string]struct {
		now      table
		releases []table
		passes   bool
	}{
		"harm as before":       {harmed, []table{harmed}, true},
		"an older one is fine": {harmed, []table{right, harmed}, false},
		"harm and no release":  {harmed, nil, false},
		"slow":                 {slow, []table{right}, true},
		"a broken cluster":     {table{Cells: right.Cells, Broken: []string{"n1 has died"}}, []table{right}, false},
	} {
		got := comparison{[]cell{safeCell}, test.now, test.releases}.report(io.Discard)
		if got != test.passes {
			t.Errorf("%s: passes is %v, want %v", name, got, test.passes)
		}
	}
}

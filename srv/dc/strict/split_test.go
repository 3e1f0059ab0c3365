package strict

import (
	"slices"
	"strings"
	"testing"
)

// In these streams "|" marks where a request ends.
var splitCases = []string{
	"{}\n|{}\r\n|{}",
	"\ufeff{\n \"do\": [\n{\"put\":\"}\\\"\"},\n\n{\"get\":\"a\"}]\n}\n|{\"if\":[\n{\"fence\":\n1}]}\n",
	"{\"do\":[\n|{\"do\":[]}\n",
	"{}\n|{\"do\":[\n|nonsense\n|{\"do\":\"\n|{\"a\":1\n|{}\n|]\n",
	"{\"do\":[{\"put\":\"a\nb\"}]}\n",
	"one\ntwo\n|{\"fence\":\"1@l\"}\n",
	"\xff\xfe{\x00\n\x00}\x00\n\x00",
	"\n",
}

func splitInPieces(text string, size, limit int) (requests []string) {
	s := Splitter{Max: limit}
	var all [][]byte
	for piece := range slices.Chunk([]byte(text), size) {
		all = append(all, s.Split(piece)...)
	}
	for _, r := range append(all, s.End()...) {
		requests = append(requests, string(r))
	}
	return requests
}

func TestSplitterFindsTheEndsOfRequests(t *testing.T) {
	for _, c := range splitCases {
		if got := splitInPieces(strings.ReplaceAll(c, "|", ""), 3, 100); strings.Join(got, "|") != c {
			t.Errorf("got %q, want %q", got, c)
		}
	}
	got, want := splitInPieces("{}\n\n[1234567890]\n{}\n ", 2, 4), []string{"{}\n", "[1234", "{}\n"}
	if !slices.Equal(got, want) {
		t.Errorf("with a long line: got %q, want %q", got, want)
	}
}

func FuzzSplitterIgnoresWhereWritesEnd(f *testing.F) {
	for _, c := range splitCases {
		f.Add(strings.ReplaceAll(c, "|", ""), uint8(0), uint8(20))
	}
	f.Fuzz(func(t *testing.T, text string, size, limit uint8) {
		got, want := splitInPieces(text, int(size)+1, int(limit)), splitInPieces(text, len(text)+1, int(limit))
		if !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

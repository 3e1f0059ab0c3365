package writeback

import (
	"slices"
	"testing"

	"missingos/srv/dc/file"
)

func FuzzParseRecord(f *testing.F) {
	f.Add("7 8\nnow 9\n")
	f.Fuzz(func(t *testing.T, rest string) {
		if got := parseRecord("earlier "+rest, "now"); got != nil {
			t.Errorf("the record of an earlier boot gives %v", got)
		}
		if got := parseRecord("now 5 6\n"+rest, "now"); !slices.Equal(got, []file.Ino{5, 6}) {
			t.Errorf("with the rest of a longer record: got %v, want 5 and 6", got)
		}
	})
}

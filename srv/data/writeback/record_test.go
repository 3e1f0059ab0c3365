package writeback

import (
	"slices"
	"testing"

	"missingos/srv/dc/file"
)

func FuzzParseRecord(f *testing.F) {
	f.Add("7 8\nnow 9\n")
	f.Fuzz(func(t *testing.T, rest string) {
		if got, _ := parseRecord("earlier "+rest, "now"); got != nil {
			t.Errorf("the record of an earlier boot gives %v", got)
		}
		got, times := parseRecord("now 5 5@70 6\n"+rest, "now")
		if !slices.Equal(got, []file.Ino{5, 6}) || len(times) != 1 || times[5] != 70 {
			t.Errorf("with the rest of a longer record: got %v and %v, want 5 (failed at 70) and 6", got, times)
		}
	})
}

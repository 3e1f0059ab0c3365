package synth

import (
	"slices"
	"strconv"
	"testing"
	"time"
)

func FuzzCtlWords(f *testing.F) {
	f.Add("a  \"b\t")
	f.Add("-213503d")
	f.Fuzz(func(t *testing.T, text string) {
		if slices.Contains(quotedFields(text), "") {
			t.Errorf("an empty word in %q", quotedFields(text))
		}
		want := []string{"move", strconv.Quote(text), "g7"}
		if got := quotedFields("move  " + want[1] + "\tg7\r"); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if d, err := Duration(text, 1000*time.Hour); err == nil && text[0] == '-' {
			t.Errorf("%q is taken for %v", text, d)
		}
	})
}

package metrics

import (
	"testing"
	"time"
)

func TestSpellingsOfADuration(t *testing.T) {
	for word, want := range map[string]time.Duration{
		"1h30m": 90 * time.Minute, "1.5h": 90 * time.Minute, "1w1d": 192 * time.Hour, "1y": 8760 * time.Hour,
		"0": 0, "8": 0, "-1d": 0, "300y": 0,
	} {
		if got, err := ParseDuration(word); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v, want %v", word, got, err, want)
		}
	}
}

package synth

import (
	"testing"
	"time"
)

func TestDurations(t *testing.T) {
	const most = 1000 * 24 * time.Hour
	for word, want := range map[string]time.Duration{
		"unlimited": 0, "7d": 168 * time.Hour, "1000d": most, "12h": 12 * time.Hour, "1h30m": 90 * time.Minute, "1ms": time.Millisecond,
		"1.5d": 36 * time.Hour, "1d12h": 36 * time.Hour, "2w": 336 * time.Hour, "+1d": 24 * time.Hour,
	} {
		if got, err := Duration(word, most); err != nil || got != want {
			t.Errorf("%s: %v %v", word, got, err)
		}
	}
	for _, word := range []string{
		"", "7", "0s", "0d", "-1d", "-213503d", "-3h", "1001d", "99999999999d", "1.5.d", "1us", "d", "forever",
	} {
		if got, err := Duration(word, most); err == nil {
			t.Errorf("%q is taken for %v", word, got)
		}
	}
}

func TestSizes(t *testing.T) {
	for word, want := range map[string]uint64{
		"unlimited": 0, "1": 1, "64K": 64 << 10, "2T": 2 << 40, "1.5G": 3 << 29, "1.5GiB": 3 << 29, "1024P": 1 << 60,
	} {
		if got, err := Size(word); err != nil || got != want {
			t.Errorf("%s: %v %v", word, got, err)
		}
	}
	for _, word := range []string{"", "0", "0G", "0.5", "-1K", "1025P", "NaN", "K"} {
		if got, err := Size(word); err == nil {
			t.Errorf("%q is taken for %v", word, got)
		}
	}
}

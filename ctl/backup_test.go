package ctl

import "testing"

func TestRatesAreReadAsPeopleWriteThem(t *testing.T) {
	for word, want := range map[string]int64{
		"0": 0, "2048": 2048, "500K": 500 << 10, "500k": 500 << 10, "50M": 50 << 20, "50MB": 50 << 20,
		"50 MiB/s": 50 << 20, "1.5G": 3 << 29, "2048 /s": 2048, "1T": 1 << 40,
	} {
		if got, err := parseRate(word); got != want || err != nil {
			t.Errorf("parseRate(%q) = %d, %v; want %d", word, got, err, want)
		}
	}
	for _, word := range []string{"", "50", "-1M", "M", "50Mb", "50Mbit", "1,5G", "fast"} {
		if got, err := parseRate(word); err == nil {
			t.Errorf("parseRate(%q) = %d, want an error", word, got)
		}
	}
}

func FuzzParseRate(f *testing.F) {
	f.Add("1.5GiB/s")
	f.Add("99999999999999999999999G")
	f.Fuzz(func(t *testing.T, word string) {
		if rate, err := parseRate(word); err == nil && rate != 0 && rate < 1024 {
			t.Errorf("parseRate(%q) = %d", word, rate)
		}
	})
}

package units

import (
	"flag"
	"io"
	"strings"
	"testing"
	"time"
)

func TestDurations(t *testing.T) {
	for word, want := range map[string]time.Duration{
		"0": 0, "1us": time.Microsecond, "90s": 90 * time.Second, "1.5h": 90 * time.Minute, "7d": 7 * Day, "+1d": Day,
		"1d12h": 36 * time.Hour, "0.1d": 144 * time.Minute, "2w": 14 * Day, "1w1d1ms": 8*Day + time.Millisecond,
		"106751d": 106751 * Day,
	} {
		if got, err := ParseDuration(word); err != nil || got != want {
			t.Errorf("%q: got %v, %v, want %v", word, got, err, want)
		}
	}
	for says, words := range map[string][]string{
		"is negative":        {"-1s", "-7d"},
		"of under 292 years": {"106752d", "99999999999999999999w", "9999999h"},
		"is not a duration":  {"", "7", "d", "1.5.d", "1 d", "1D", "1y", "NaNd", "1e3s", "1d-1h"},
	} {
		for _, word := range words {
			if got, err := ParseDuration(word); got != 0 || err == nil || !strings.Contains(err.Error(), says) {
				t.Errorf("%q: got %v, %v, want %q", word, got, err, says)
			}
		}
	}
}

func TestSizes(t *testing.T) {
	for word, want := range map[string]uint64{
		"0": 0, "4096": 4096, "100B": 100, "100 b": 100, "1e9": 1e9, "64K": 64 << 10, "64k": 64 << 10, "+1M": 1 << 20,
		"1.1M": 1153433, "512Mi": 512 << 20, "4GB": 4 << 30, "4gb": 4 << 30, "1.5GiB": 3 << 29, "2 T": 2 << 40,
		"8192P": 1 << 63, "9007199254740993": 1<<53 + 1,
	} {
		if got, err := ParseSize(word); err != nil || got != want {
			t.Errorf("%q: got %d, %v, want %d", word, got, err, want)
		}
	}
	for says, words := range map[string][]string{
		"is negative":      {"-1", "-1.5G"},
		"more than 8192P":  {"8193P", "1e999", "18446744073709551616"},
		"add a unit":       {"1.5", "500.000", "2.5B"},
		"less than a byte": {"0.5", "1e-9K"},
		"is not a size":    {"", "K", ".", "NaN", "Inf", "0x10", "1_000", "1,5G", "1.2.3", "1E", "1iB", "1 ", "1M/s"},
	} {
		for _, word := range words {
			if got, err := ParseSize(word); got != 0 || err == nil || !strings.Contains(err.Error(), says) {
				t.Errorf("%q: got %v, %v, want %q", word, got, err, says)
			}
		}
	}
}

func TestARateIsNeverInBits(t *testing.T) {
	for word, want := range map[string]uint64{"50M": 50 << 20, "50 MiB/s": 50 << 20, "50Mb": 0, "50mb/s": 0} {
		if got, err := ParseRate(word); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %d, %v, want %d", word, got, err, want)
		}
	}
}

func TestFormats(t *testing.T) {
	for n, want := range map[int64]string{0: "0", 1025: "1025", 64 << 10: "64K", 3 << 29: "1536M", 1 << 50: "1024T"} {
		if got := FormatSize(n); got != want {
			t.Errorf("%d: got %s, want %s", n, got, want)
		}
	}
	for d, want := range map[time.Duration]string{14 * Day: "14d", 36 * time.Hour: "36h", 1500e6: "1.5s"} {
		if got := FormatDuration(d); got != want {
			t.Errorf("%v: got %s, want %s", d, got, want)
		}
	}
	if n, unit := Scale(3 << 29); n != 1.5 || unit != "GiB" {
		t.Errorf("got %v %s, want 1.5 GiB", n, unit)
	}
}

func TestDurationFlagsTakeDays(t *testing.T) {
	fs := flag.NewFlagSet("", flag.ContinueOnError)
	fs.SetOutput(io.Discard)
	d, text, on := fs.Duration("d", 0, ""), fs.String("text", "", ""), fs.Bool("on", false, "")
	ExtendFlags(fs)
	err := fs.Parse([]string{"-on", "-d", "1d12h", "-text", "7d"})
	if err != nil || *d != 36*time.Hour || *text != "7d" || !*on {
		t.Errorf("got %v, %q, %v, %v", *d, *text, *on, err)
	}
	if err := fs.Set("d", "7"); err == nil {
		t.Error("a duration without a unit was accepted")
	}
}

func FuzzDuration(f *testing.F) {
	for _, seed := range []string{"1d12h", "0.1w", "-1.5h", "106751d23h", "1..d"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, word string) {
		d, err := ParseSignedDuration(word)
		if want, notGo := time.ParseDuration(word); notGo == nil && (err != nil || d != want) {
			t.Errorf("%q: got %v, %v, and Go reads %v", word, d, err, want)
		}
		if d > 0 {
			if again, err := ParseDuration(FormatDuration(d)); again != d {
				t.Errorf("%v is written as %s, and read as %v, %v", d, FormatDuration(d), again, err)
			}
		}
	})
}

func FuzzSize(f *testing.F) {
	for _, seed := range []string{"1.5GiB", "9007199254740993", "8191P", "1e18", "50 MB/s"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, word string) {
		n, err := ParseRate(word)
		if n > maxSize || err != nil && n != 0 {
			t.Errorf("%q: got %d, %v", word, n, err)
		}
		if n < maxSize {
			if again, err := ParseSize(FormatSize(int64(n))); again != n || err != nil {
				t.Errorf("%d is written as %s, and read as %d, %v", n, FormatSize(int64(n)), again, err)
			}
		}
	})
}

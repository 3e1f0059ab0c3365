package binaries

import (
	"cmp"
	"testing"
)

func TestDurationsAreScaledAndUnitsAreNot(t *testing.T) {
	for _, c := range []struct{ source, want string }{
		{"const a = time.Second", "const a = (time.Second/2)"},
		{"const a = 3*time.Minute + time.Millisecond", "const a = 3*(time.Minute/2) + (time.Millisecond/2)"},
		{"func f() { set(&t, 3*time.Second) }", "func f() { set(&t, 3*(time.Second/2)) }"},
		{"const wakeLag = 400 * time.Millisecond", ""},
		{"const a = 24 * time.Hour", ""},
		{"const a = math.MaxInt64 / int64(time.Second)", ""},
		{"var a = time.Duration(ms) * time.Millisecond", ""},
		{"var a = d.Round(time.Second)", ""},
	} {
		got, err := scaleSource("p.go", "package p\n"+c.source, Fast)
		if want := "package p\n" + cmp.Or(c.want, c.source); got != want || err != nil {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
}

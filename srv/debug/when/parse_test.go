package when

import (
	"slices"
	"strings"
	"syscall"
	"testing"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
)

func TestPathsOfChange(t *testing.T) {
	for text, want := range map[string]string{
		"/dc/kv/t/a b": "kv/t/a b", "/mnt/lock/x/": "lock/x", "data/a/../b": "data/b", "/dc/topics/t/log": "topics/t",
		"/dc/topics/log": "topics/log",
		"/dc/kv":         "", "/dc/jobs/j": "", "/dc/kv/t/.dc/ctl": "", "/dc/topics/t/tail": "", "../dckv/t": "",
	} {
		if b, err := parse("change\t"+text, "/mnt"); b.path != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %q, %v, want %q", text, b.path, err, want)
		}
	}
}

func TestTraceHoldsOnlyOnItsNodes(t *testing.T) {
	b, err := parse("trace errors node=n2", "")
	failed := &span.Op{Name: "open", Errno: syscall.EIO}
	if err != nil || !b.selects(failed, "n2") || b.selects(failed, "n1") || b.selects(&span.Op{Name: "open"}, "n2") {
		t.Errorf("got %+v, %v, want it to select only failures on n2", b, err)
	}
}

func TestDaysAreNotStoredDuringAnUpgrade(t *testing.T) {
	shut := dc.Gate(func() error { return dc.Unsupported })
	for line, gated := range map[string]bool{
		"trace slower=1d": true, "trace errors slower=0.5w1h": true, "trace slower=24h": false, "log slower=1d": false,
	} {
		if _, err := parse(line, ""); err != nil || checkFormat013(line, nil) != nil {
			t.Errorf("%q is refused after the upgrade: %v", line, err)
		}
		if err := checkFormat013(line, shut); (err != nil) != gated {
			t.Errorf("%q during an upgrade: %v", line, err)
		}
	}
}

func FuzzBreakpoints(f *testing.F) {
	for _, seed := range []string{"\ufeffexit\r\nlog a|b", "trace op=write path=kv\n#\n", "change kv/t", "log (\xff"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if text := printable(string(data)); !utf8.ValidString(text) || strings.ContainsAny(text, "\n\x1b") {
			t.Errorf("%q is not one printable line", text)
		}
		lines, _ := Lines(data)
		for _, line := range lines {
			if _, err := parse(line, "/mnt"); err != nil {
				if kind := dc.KindOf(err); kind != dc.Invalid && kind != dc.TooLarge {
					t.Errorf("%q: %v is of the kind %v", line, err, kind)
				}
			} else if again, _ := Lines([]byte(line + "\n")); !slices.Equal(again, []string{line}) {
				t.Errorf("%q is read back as %q", line, again)
			}
		}
	})
}

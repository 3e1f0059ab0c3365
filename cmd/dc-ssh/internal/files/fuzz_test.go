package files

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

func FuzzParse(f *testing.F) {
	for _, p := range []packet{
		write(1, 2, "data"), read(1, 2, 1<<31), newPacket(typeExtended, 1).string(extensionFsync).string("f1"),
		newPacket(typeOpen, 1).string("a").uint32(openWrite).uint32(hasMode).uint32(0o100644),
	} {
		var b bytes.Buffer
		if err := p.writeTo(&b); err != nil {
			f.Fatal(err)
		}
		f.Add(b.Bytes())
	}
	var buf buffer
	f.Fuzz(func(t *testing.T, input []byte) {
		p, err := buf.read(bytes.NewReader(input))
		if err != nil {
			return
		}
		r, err := parse(p)
		if err == nil && (r.length > maxDataBytes || r.mode(0) > 0o7777 || !bytes.Contains(input, r.data)) {
			t.Errorf("got %+v", r)
		}
	})
}

func FuzzLatestError(f *testing.F) {
	since := time.Date(2026, 1, 2, 3, 4, 5, 6, time.UTC)
	for log, want := range map[string]string{
		"2026-01-02T03:04:05Z dc-ssh[7] new\n2026-01-02T03:04:05Z dc-ssh[7] old\n": "new",
		"2026-01-02T03:04:04Z dc-ssh[7] old\n":                                     "",
		"2026-01-02T03:04:05Z cat[7] other\n":                                      "",
	} {
		if got := latestError(log, since); got != want {
			f.Errorf("%q: got %q, want %q", log, got, want)
		}
		f.Add(log)
	}
	f.Fuzz(func(t *testing.T, log string) {
		if got := latestError(log, since); strings.Contains(got, "\n") || !strings.Contains(log, got) {
			t.Errorf("got %q", got)
		}
	})
}

package compat

import (
	"os"
	"testing"
)

func TestComposeAndSSHBeforeTheUpgradeIsFinalized(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root: the stored files have several owners")
	}
	t.Parallel()
	m := unpack(t, "testdata/0.13")
	replaceCertificate(t, m.dir)
	rec := readRecording(t, "testdata/0.13")
	m.startToday(rec.BootID, rec.clockOffset())
	const want = "once started\nsucceeded\ncompose run needs the formats\n"
	if got := m.run("testdata/unfinalized", "compose"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := m.run("testdata/unfinalized", "ssh"), "the SSH gateway needs the formats\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := m.run("testdata/unfinalized", "split"), "dcctl upgrade finalize\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

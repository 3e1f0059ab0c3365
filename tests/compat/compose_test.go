package compat

import (
	"encoding/json"
	"os"
	"testing"
	"time"
)

func TestComposeAndSSHBeforeTheUpgradeIsFinalized(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root: the stored files have several owners")
	}
	t.Parallel()
	m := unpack(t, "testdata/0.13")
	replaceCertificate(t, m.dir)
	var rec recording
	text, err := os.ReadFile("testdata/0.13/" + recordingFile)
	must(t, err)
	must(t, json.Unmarshal(text, &rec))
	m.startToday(rec.BootID, time.Until(rec.Killed.Add(time.Minute)))
	const want = "once started\nsucceeded\ncompose run needs the formats\n"
	if got := m.run("testdata/unfinalized", "compose"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got, want := m.run("testdata/unfinalized", "ssh"), "the SSH gateway needs the formats\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

package systemd

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestNotificationsReachTheSocket(t *testing.T) {
	path := filepath.Join(t.TempDir(), "n")
	for _, address := range []string{path, "@" + path} {
		manager, err := net.ListenPacket("unixgram", address)
		if err != nil {
			t.Fatal(err)
		}
		defer manager.Close()
		t.Setenv(notifySocket, address)
		err = errors.Join(
			manager.SetDeadline(time.Now().Add(time.Minute)), Ready("up"), Status("two\nREADY=1"), Stopping("bye"))
		if err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"READY=1\nSTATUS=up\n", "STATUS=two; READY=1\n", "STOPPING=1\nSTATUS=bye\n"} {
			buf := make([]byte, 100)
			if n, _, err := manager.ReadFrom(buf); err != nil || string(buf[:n]) != want {
				t.Errorf("%s: got %q, %v; want %q", address, buf[:n], err, want)
			}
		}
	}
}

func TestNotifyingNobodyIsNoError(t *testing.T) {
	t.Setenv(notifySocket, "")
	if err := Ready("up"); err != nil || Supervised() {
		t.Errorf("got %v, supervised: %v", err, Supervised())
	}
}

func TestTheUnitHasTheSettingsOfItsFiles(t *testing.T) {
	first, missing := filepath.Join(t.TempDir(), "a b"), filepath.Join(t.TempDir(), "missing")
	text := "#DCD_MOUNT=/no\n; A=1\n\nnonsense\nDCD_DIR=/old\n DCD_DIR = \"/srv/my dc\" \nDCD_LABEL='zone=a'\nDCD_WEB="
	if err := os.WriteFile(first, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := parseUnit("EnvironmentFiles=" + first + " (ignore_errors=yes)\n" +
		"EnvironmentFiles=" + missing + " (ignore_errors=yes)\nLoadState=loaded\n")
	if err != nil {
		t.Fatal(err)
	}
	want := &Unit{missing, map[string]string{"DCD_DIR": "/srv/my dc", "DCD_LABEL": "zone=a", "DCD_WEB": ""}}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Error(diff)
	}
	if _, err := parseUnit("LoadState=not-found\n"); !errors.Is(err, ErrNoUnit) {
		t.Errorf("not installed: got %v", err)
	}
	if _, err := parseUnit("LoadState=masked\n"); err == nil || !strings.Contains(err.Error(), "masked") {
		t.Errorf("masked: got %v", err)
	}
}

func FuzzParseSettings(f *testing.F) {
	f.Add("# c\nA=1\nB='x y'\nC=\"\n=\n")
	f.Fuzz(func(t *testing.T, text string) {
		for name, value := range parseSettings(text) {
			if name == "" || strings.ContainsAny(name, "=\n") || strings.Contains(value, "\n") {
				t.Errorf("got %q=%q", name, value)
			}
		}
	})
}

func TestOnlyAStopJobIsAFinalStop(t *testing.T) {
	for jobs, want := range map[string]bool{
		"":                                  false,
		"412 dcd.service restart running\n": false,
		"412 dcd.service stop running\n":    true,
		"  9 dcd.service stop waiting\n":    true,
		"412 other.service stop running\n":  false,
	} {
		if got := hasStopJob(jobs); got != want {
			t.Errorf("%q: got %v", jobs, got)
		}
	}
}

package ctl

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// tests/package runs the demo itself.
func TestTheDemoRefusesBadInputBeforeItStartsAnything(t *testing.T) {
	empty, tmp := t.TempDir(), t.TempDir()
	t.Setenv("TMPDIR", tmp)
	for _, tt := range []struct {
		args   []string
		status int
		says   string
	}{
		{[]string{"extra"}, ExitUsage, "takes no arguments"},
		{[]string{"--tasks", "0"}, ExitUsage, "--tasks is 0"},
		{[]string{"--kill", "1"}, ExitUsage, "--kill is 1"},
		{[]string{"--src", filepath.Join(empty, "missing")}, ExitUsage, "is not a directory"},
		{[]string{"--src", empty}, ExitFailed, "no text files"},
		{[]string{"--mount", filepath.Join(empty, "a b")}, ExitFailed, "must not contain spaces"},
	} {
		status, _, errs := run(t, "", "", append([]string{"demo", "--dir", empty}, tt.args...)...)
		if status != tt.status || !strings.Contains(errs, tt.says) {
			t.Errorf("%v: status %d, said %q; want %d and %q", tt.args, status, errs, tt.status, tt.says)
		}
	}
	if left, _ := os.ReadDir(tmp); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestTheDemoKillsNoNodeOfAClusterThatIsNotLocal(t *testing.T) {
	mount := t.TempDir()
	if err := os.Mkdir(filepath.Join(mount, ".dc"), 0o755); err != nil {
		t.Fatal(err)
	}
	if dir, at, canKill := demoCluster(&Env{Dir: t.TempDir(), Mount: mount}); dir != "" || at != mount || canKill {
		t.Errorf("got %q, %q, %v", dir, at, canKill)
	}
}

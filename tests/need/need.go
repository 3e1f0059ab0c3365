// Package need handles what a test needs and the machine lacks. The test is skipped, except in CI (DC_CI=1), where it
// fails: tests/tools/deps should have installed what is missing.
package need

import (
	"os"
	"os/exec"
	"testing"
)

// Program ends the test unless all these programs are in PATH.
func Program(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			Missing(t, name)
		}
	}
}

// Missing ends the test for lack of something that can be installed.
func Missing(t testing.TB, what string) {
	t.Helper()
	if InCI() {
		t.Fatalf("%s is missing; tests/tools/deps must install it", what)
	}
	t.Skipf("%s is missing; run make deps", what)
}

// InCI tells whether something that is missing fails a test.
func InCI() bool { return os.Getenv("DC_CI") != "" }

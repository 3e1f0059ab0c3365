package ctl

import (
	"fmt"
	"strings"
	"testing"
)

func FuzzProcessStatus(f *testing.F) {
	f.Add("sh", 1, true, uint8(1))
	f.Add("x\nPPid:\t9\nState:\tZ (zombie)", 4711, false, uint8(1))
	f.Add("PPid:\t9", 0, true, uint8(12))
	f.Fuzz(func(t *testing.T, name string, parent int, ended bool, threads uint8) {
		if _, _, ok := parseProcessStatus([]byte(name)); ok && !strings.Contains(name, "\nPPid:") {
			t.Errorf("%q is taken to name a parent", name)
		}
		state := "S (sleeping)"
		if ended {
			state = "Z (zombie)"
		}
		// A process chooses its name, in which the kernel escapes newlines.
		status := fmt.Appendf(nil, "Name:\t%s\nState:\t%s\nPPid:\t%d\nThreads:\t%d\n",
			strings.ReplaceAll(name, "\n", `\n`), state, parent, threads)
		got, zombie, ok := parseProcessStatus(status)
		if !ok || got != parent || zombie != (ended && threads == 1) {
			t.Errorf("parseProcessStatus(%q) = %d, %v, %v", status, got, zombie, ok)
		}
	})
}

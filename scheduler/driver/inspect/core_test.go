package inspect

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"missingos/srv/dc"
)

func TestGdbReadsASmallCoreOfALargeAddressSpace(t *testing.T) {
	program, core := buildC(t, "-O2 -g"), filepath.Join(t.TempDir(), "core")
	target := start(t, program)
	awaitStacks(t, target, threadsOfC...)
	stop(t, target)
	if err := Core(t.Context(), target, core, 32*dc.MiB); err != nil { // of 5 GiB
		t.Fatal(err)
	}
	got := run(t, "gdb", "-nx", "-batch", "-ex", "thread apply all bt 9", "-ex", "p sparse+(1<<30)",
		"-ex", "p sparse[1<<29]", "-ex", "p shared+(1<<20)", "-ex", "p secret", program, core)
	for _, want := range []string{
		`in main `, `in spinner `, `in sorter `, `in grower `,
		`"far away"`, `\$2 = 0 `, `"in common"`, `\$4 = .*Cannot access`,
	} {
		if !regexp.MustCompile(want).MatchString(got) {
			t.Fatalf("no match for %s in:\n%s", want, got)
		}
	}
}

func TestACoreThatIsRefusedLeavesNoFile(t *testing.T) {
	target, core := start(t, "cat"), filepath.Join(t.TempDir(), "core")
	awaitStacks(t, target, " read ")
	if err := Core(t.Context(), target, core, 8*dc.KiB); dc.KindOf(err) != dc.NoSpace {
		t.Errorf("without space: %v", err)
	}
	target.UID++
	if err := Core(t.Context(), target, core, dc.GiB); dc.KindOf(err) != dc.Denied {
		t.Errorf("as another user: %v", err)
	}
	if _, err := os.Stat(core); err == nil {
		t.Error("there is a file")
	}
}

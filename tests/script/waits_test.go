package script

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestWaits(t *testing.T) {
	bin := up(t).bin
	for _, build := range []*exec.Cmd{
		exec.Command("go", "build", "-o", filepath.Join(bin, "golocker"), "testdata/waits/locker.go"),
		exec.Command("gcc", "-o", filepath.Join(bin, "clocker"), "testdata/waits/locker.c"),
	} {
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", build, err, out)
		}
	}
	run(t, "testdata/waits", false)
}

func TestWaitsWithoutANode(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for elections and leases; set DC_LONG=1")
	}
	run(t, "testdata/waits/faults", true)
}

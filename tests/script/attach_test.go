package script

import (
	"os"
	"testing"
)

func TestAttach(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("starts gdb many times, and kills nodes; set DC_LONG=1")
	}
	if scope, err := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope"); err == nil && string(scope) != "0\n" {
		t.Skip("kernel.yama.ptrace_scope is not 0")
	}
	run(t, "testdata/attach-long", true)
}

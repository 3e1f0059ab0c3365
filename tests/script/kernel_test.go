package script

import (
	"os"
	"testing"
)

func TestKernelCacheWithFaults(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for leases and elections; set DC_LONG=1")
	}
	run(t, "testdata/kernel-long", true)
}

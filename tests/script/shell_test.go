package script

import (
	"os"
	"testing"
)

func TestShellWithFaultsAndLimits(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for a node's lease to end; set DC_LONG=1")
	}
	run(t, "testdata/shell-long", true)
}

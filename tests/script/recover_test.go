package script

import (
	"os"
	"testing"
)

// TestRecover runs `dcd recover` on clusters that the sessions make for themselves.
func TestRecover(t *testing.T) {
	if testing.Short() {
		t.Skip("runs clusters of its own")
	}
	run(t, "testdata/recover", false)
}

func TestRecoverLargerClusters(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("takes two minutes; set DC_LONG=1")
	}
	run(t, "testdata/recover-long", false)
}

package script

import (
	"os"
	"testing"
)

func TestLongReplicasAndWatches(t *testing.T) {
	if os.Getenv("DC_LONG") == "" || os.Getuid() != 0 {
		t.Skip("kills nodes, and needs root; set DC_LONG=1")
	}
	run(t, "testdata/layout-long", true)
}

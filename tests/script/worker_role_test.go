package script

import (
	"os"
	"testing"
)

func TestTheRoleOfAWorker(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("starts a cluster of its own; set DC_LONG=1")
	}
	run(t, "testdata/workers", false)
}

package script

import (
	"os"
	"testing"
)

func TestLongFreezes(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for leases and time limits; set DC_LONG=1")
	}
	run(t, "testdata/freeze-long", true)
}

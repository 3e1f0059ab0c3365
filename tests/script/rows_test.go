package script

import (
	"os"
	"testing"
)

func TestLongLeasesAndPipelines(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for elections and leases; set DC_LONG=1")
	}
	run(t, "testdata/rows-long", true)
}

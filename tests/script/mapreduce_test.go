package script

import (
	"os"
	"testing"
)

func TestMapReduceUnderFaults(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for stragglers, leases and slack; set DC_LONG=1")
	}
	run(t, "testdata/mapreduce-long", true)
}

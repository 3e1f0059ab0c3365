package script

import (
	"os"
	"testing"
)

func TestLongBreakpoints(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for an election and a lease; set DC_LONG=1")
	}
	run(t, "testdata/when-long", true)
}

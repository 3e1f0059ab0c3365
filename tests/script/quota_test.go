package script

import (
	"os"
	"testing"
)

func TestLongQuota(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("kills nodes; set DC_LONG=1")
	}
	run(t, "testdata/quota-long", true)
}

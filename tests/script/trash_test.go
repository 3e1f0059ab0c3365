package script

import (
	"os"
	"testing"
)

func TestLongTrash(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("kills nodes; set DC_LONG=1")
	}
	run(t, "testdata/trash-long", true)
}

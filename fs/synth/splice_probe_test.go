package synth

import (
	"os"
	"testing"
)

// A probe that fails would go unnoticed, at a cost for every read of a row.
func TestTheProbeOfSpliceWorks(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("it needs root")
	}
	if _, err := probeSplice(); err != nil {
		t.Error(err)
	}
}

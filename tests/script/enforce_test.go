package script

import "testing"

// TestEnforce runs sessions on clusters that they make for themselves, since a mode holds for a whole cluster.
func TestEnforce(t *testing.T) {
	if testing.Short() {
		t.Skip("runs clusters of its own")
	}
	run(t, "testdata/enforce", false)
}

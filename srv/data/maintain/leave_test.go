package maintain

import (
	"testing"

	"missingos/srv/data"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestANodeMayLeaveUnlessACodeNeedsIt(t *testing.T) {
	code, _ := file.ParseCode("2+2")
	// Each letter is the zone of a node, and the first node leaves.
	for zones, want := range map[string]bool{
		"aaaaa": true, "aaaa": false, "aaa": false, "aaabb": true, "bbaaa": false, "aaaab": true, "aaab": false,
	} {
		var members []data.Member
		for i, zone := range zones {
			members = append(members, data.Member{Node: dc.NodeID(i + 1), Up: true, Zone: string(zone)})
		}
		if err := checkWithout(t.Context(), members, 1, code); (err == nil) != want {
			t.Errorf("zones %s: got %v, want it allowed: %v", zones, err, want)
		}
	}
}

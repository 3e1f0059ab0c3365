package meta

import (
	"testing"

	"missingos/srv/dc"
)

func TestAGroupMustKeepItsMajorityAtBothEndsOfAChange(t *testing.T) {
	ids := func(digits string) (nodes []dc.NodeID) {
		for _, d := range digits {
			nodes = append(nodes, dc.NodeID(d-'0'))
		}
		return nodes
	}
	for _, test := range []struct {
		name, desired, voters, working string
		keeps                          bool // without node 2
	}{
		{"healthy", "123", "123", "123", true},
		{"it is the one that is down", "123", "123", "13", true},
		{"another is down", "123", "123", "12", false},
		{"another of five is down", "12345", "12345", "1234", true},
		{"another of four is down", "1234", "1234", "123", false},
		{"it has no replica", "134", "134", "13", true},
		{"it is being replaced", "134", "123", "13", true},
		{"another is being replaced", "124", "123", "123", true},
		{"a dead one is being replaced", "124", "123", "12", false},
		{"another is about to leave", "12", "123", "123", false},
		{"it is about to vote", "12", "1", "1", false},
		{"no leader", "134", "", "", false},
	} {
		g := viewGroup{desired: ids(test.desired)}
		if got := keepsMajority(g, 2, ids(test.voters), ids(test.working)); got != test.keeps {
			t.Errorf("%s: got %v, want %v", test.name, got, test.keeps)
		}
	}
}

package node

import (
	"errors"
	"log/slog"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/recovery/recoverypb"
)

func TestWhoIsShutOut(t *testing.T) {
	open := func(self dc.NodeID, dir string, nodes ...uint64) *directory {
		m := &dcpb.MetaMap{}
		for _, n := range nodes {
			m.Nodes = append(m.Nodes, &dcpb.MetaMapNode{Id: n})
		}
		return newDirectory(self, dir, m, slog.New(slog.DiscardHandler))
	}
	dir := t.TempDir()
	record := &recoverypb.Record{Survivors: []uint64{1, 5}, LastNode: 100, Unfinished: true}
	if err := open(1, dir).saveRecovery(record); err != nil {
		t.Fatal(err)
	}
	survivor := open(1, dir, 1, 2, 3)
	if err := survivor.checkMayRun(); !errors.Is(err, dc.Invalid) {
		t.Errorf("a start during a recovery: %v, want it refused", err)
	}
	for _, test := range []struct {
		name string
		d    *directory
		n    dc.NodeID
		want bool
	}{
		{"a lost node that the map still lists", survivor, 2, true},
		{"a node that the lost majority has admitted", survivor, 4, true},
		{"a survivor that the map does not list yet", survivor, 5, false},
		{"a node that joins later", survivor, 101, false},
		{"a skipped id, for a node that joined later", open(101, dir, 1, 101), 4, true},
		{"a later node, for the same", open(101, dir, 1, 101), 102, false},
		{"anybody, for a node that has lost its map", open(101, dir), 4, false},
	} {
		if got := test.d.removed(test.n); got != test.want {
			t.Errorf("%s: removed is %v, want %v", test.name, got, test.want)
		}
	}
}

package node

import (
	"errors"
	"log/slog"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

func TestOnlyAConfirmedMapGivesAReplicaTheBareID(t *testing.T) {
	for _, c := range []struct {
		finalized bool
		confirmed bool
		want      error
	}{
		{true, false, nil},
		{true, true, nil},
		{false, false, errMapUnconfirmed},
		{false, true, dc.Unsupported},
	} {
		known := &dcpb.MetaMap{Version: 1, Nodes: []*dcpb.MetaMapNode{{Id: 2, Version: "0.12.0"}}}
		d := newDirectory(1, t.TempDir(), known, slog.New(slog.DiscardHandler))
		if c.finalized {
			d.format.Store(&format012)
		}
		if c.confirmed {
			d.confirm(1)
		}
		if err := d.allowsIncarnations(); !errors.Is(err, c.want) {
			t.Errorf("finalized %v, confirmed %v: got %v, want %v", c.finalized, c.confirmed, err, c.want)
		}
	}
}

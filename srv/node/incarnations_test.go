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
		version   string
		confirmed bool
		want      error
	}{
		{"0.12.0", false, nil},
		{"0.12.0", true, nil},
		{"0.11.0", false, errMapUnconfirmed},
		{"0.11.0", true, dc.Unsupported},
		{"", false, errMapUnconfirmed},
		{"", true, nil},
	} {
		known := &dcpb.MetaMap{Version: 1, Nodes: []*dcpb.MetaMapNode{{Id: 2, Version: c.version}}}
		d := newDirectory(1, t.TempDir(), known, slog.New(slog.DiscardHandler))
		if c.confirmed {
			d.confirm(1)
		}
		if err := d.allowsIncarnations(); !errors.Is(err, c.want) {
			t.Errorf("version %q, confirmed %v: got %v, want %v", c.version, c.confirmed, err, c.want)
		}
	}
}

package meta

import (
	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
)

// Format is the cluster's format version, or empty before 0.12.0. It is in the record of the meta group, and so reaches
// every node with the map.
func Format(r storage.Reader) string {
	g, _ := Group(r, dc.MetaGroup)
	return g.GetFormat()
}

func laterFormat(a, b string) string {
	va, _ := dc.ParseVersion(a)
	if vb, _ := dc.ParseVersion(b); a == "" || va.Before(vb) {
		return b
	}
	return a
}

func finalize(tx storage.Tx, op *command.MetaFinalize) (*command.MetaResult, error) {
	g, ok := Group(tx, dc.MetaGroup)
	if !ok {
		return nil, dc.Errorf(dc.Unavailable, "finalize", "", "the cluster is still being created")
	}
	if g.Format != op.Format {
		g.Format = op.Format
		putGroup(tx, g)
	}
	return &command.MetaResult{Group: g}, nil
}

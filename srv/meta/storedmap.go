package meta

import (
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/machine/meta"
)

// StoredMap returns the cluster map as a state of the meta group has it.
func StoredMap(r storage.Reader) *dcpb.MetaMap {
	m := &dcpb.MetaMap{}
	for n := range meta.Nodes(r) {
		m.Nodes = append(m.Nodes, mapNode(n))
		m.Version = max(m.Version, n.Record)
	}
	for g := range meta.Groups(r) {
		m.Groups = append(m.Groups, mapGroup(g))
		m.Version = max(m.Version, g.Version)
	}
	return m
}

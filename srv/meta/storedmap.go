package meta

import (
	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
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

// StoredRules reads the rules in a state of the meta group. Their version is 0 if it has none.
func StoredRules(r storage.Reader) (*dcpb.AuthRules, error) {
	rules := &dcpb.AuthRules{}
	if err := proto.Unmarshal(meta.Auth(r).Compiled, rules); err != nil {
		return nil, dc.Errorf(dc.Corrupt, "read", "meta", "the policy does not decode: %w", err)
	}
	return rules, nil
}

package noderef

import (
	"strings"

	"missingos/srv/dc"
)

const (
	namePrefix = "name="
	idPrefix   = "id="
)

// A Node is what a reference is compared with.
type Node struct {
	ID      dc.NodeID
	Name    string
	Removed bool
}

// Name gives a reference to a node by its name that cannot mean another node.
func Name(id dc.NodeID, name string) string {
	if other, err := dc.ParseNodeID(name); err == nil && other != id {
		return namePrefix + name
	}
	return name
}

// ID gives a reference to a node by its id that cannot mean another node.
func ID(id dc.NodeID) string { return idPrefix + id.String() }

// Bare gives the name or id in a reference.
func Bare(ref string) string { return ref[strings.IndexByte(ref, '=')+1:] }

// Find gives the node that ref means, which may be a removed one. It fails with dc.NotFound, or with dc.Invalid if ref
// is ambiguous.
func Find[N any](ref string, nodes []N, describe func(N) Node) (none N, _ error) {
	name, id := strings.TrimPrefix(ref, namePrefix), strings.TrimPrefix(ref, idPrefix)
	byName, byID := -1, -1
	for i, node := range nodes {
		n := describe(node)
		if n.Name == name && (byName < 0 || !n.Removed) {
			byName = i
		}
		if n.ID.String() == id {
			byID = i
		}
	}
	switch {
	case byName < 0 && byID < 0:
		return none, dc.Errorf(dc.NotFound, "find node", ref, "there is no node of that name (see `dcctl node ls`)")
	case byName < 0:
		return nodes[byID], nil
	case byID < 0 || byID == byName || describe(nodes[byID]).Removed:
		return nodes[byName], nil
	}
	// The name of a removed node counts too. Otherwise a removal that is repeated would go on to the other node.
	named, other := describe(nodes[byName]), describe(nodes[byID])
	return none, dc.Errorf(dc.Invalid, "find node", ref,
		"this is ambiguous: write %s for the node with that name (its id is %s), or %s for the node named %s",
		namePrefix+name, named.ID, ID(other.ID), other.Name)
}

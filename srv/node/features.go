package node

import (
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// The formats of 0.12 have one gate, which the operator opens (format.go). A [tree.Feature] of an earlier release is
// allowed once every member, up or down, has registered a version that has it. The leader of the meta group admits and
// registers no node that is older than all others, so what was allowed once stays so. The features of a tree are in its
// wiring file.
var fencedWrites = tree.Feature{Name: "writes under a fencing token", Since: dc.Version{0, 2, 0}}

var errNotFinalized = dc.Errorf(dc.Unsupported, "", "", "this needs the formats of %s, and the upgrade is not "+
	"finalized: when all nodes run that version, run `dcctl upgrade finalize`", dc.FormatVersion)

// allowsFormat012 is the [dc.Gate] that every service and the client of this node get. Every small write asks, so it
// takes no lock.
func (n *Node) allowsFormat012() error { return n.directory.allowsFormat012() }

func (d *directory) allowsFormat012() error {
	if d.finalized.Load() {
		return nil
	}
	return errNotFinalized
}

// registeredVersion is the version that this node registers.
func (n *Node) registeredVersion() string {
	if n.directory.finalized.Load() {
		return Version
	}
	return dc.UnfinalizedVersion(Version)
}

func (d *directory) gate(f tree.Feature) dc.Gate { return func() error { return d.allows(f) } }

// versionsKnown tells whether some node has said which release it runs. A development build does not wait for that.
func (d *directory) versionsKnown() bool {
	_, release := dc.ParseVersion(Version)
	return !release || d.oldest.Load() != nil
}

// allows says dc.Unsupported while some node of the cluster runs a version that does not know f. Every small write asks: it takes no lock.
func (d *directory) allows(f tree.Feature) error {
	if n := d.oldest.Load(); n != nil && n.version.Before(f.Since) {
		return dc.Errorf(dc.Unsupported, f.Name, "",
			"node %s runs version %s, which does not support this; all nodes must run %s or later",
			n.name, n.version, f.Since)
	}
	return nil
}

// A release is the version that a node runs.
type release struct {
	name    string
	version dc.Version
}

// oldestOf finds a member with the earliest version; nil if none says which it runs.
func oldestOf(nodes map[dc.NodeID]*dcpb.MetaMapNode) (oldest *release) {
	for _, n := range nodes {
		if v, ok := dc.ParseVersion(n.Version); ok && !n.Removed && (oldest == nil || v.Before(oldest.version)) {
			oldest = &release{n.Name, v}
		}
	}
	return oldest
}

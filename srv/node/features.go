package node

import (
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// The formats of 0.12 have one gate, and so have those of 0.13. The operator opens them (format.go).
//
// A tree gets the gate of 0.13 as [tree.Env].Format013, and passes it on in the Config of its services. A part that
// this package makes, such as the client or the consensus host, gets n.allowsFormat013 in a Config field Format013,
// beside Format012. Call Check on it before proposing or sending anything that 0.12 cannot safely ignore. In tests,
// cluster.Format012() starts a cluster in which only that gate is closed.
//
// A [tree.Feature] of an earlier release is allowed once every member, up or down, has registered a version that has
// it. The leader of the meta group admits and registers no node that is older than all others, so what was allowed once
// stays so. The features of a tree are in its wiring file.
var fencedWrites = tree.Feature{Name: "writes under a fencing token", Since: dc.Version{0, 2, 0}}

var (
	// format011 is the format version of a cluster that has never been finalized.
	format011 = dc.Version{0, 11, 0}
	format012 = dc.Version{0, 12, 0}
	format013 = dc.Version{0, 13, 0}

	errNeedsFormat012, errNeedsFormat013 = needsFormat(format012), needsFormat(format013)
)

func needsFormat(v dc.Version) error {
	return dc.Errorf(dc.Unsupported, "", "", "this needs the formats of %s, and the upgrade is not finalized: when "+
		"all nodes run %s, run `dcctl upgrade finalize`", v, dc.FormatVersion)
}

// allowsFormat012 and allowsFormat013 are the [dc.Gate] functions that the services and the client of this node get.
// Every small write asks, so they take no lock.
func (n *Node) allowsFormat012() error { return n.directory.allowsFormat012() }

func (n *Node) allowsFormat013() error { return n.directory.allowsFormat013() }

func (d *directory) allowsFormat012() error {
	if d.finalizedTo().Before(format012) {
		return errNeedsFormat012
	}
	return nil
}

func (d *directory) allowsFormat013() error {
	if d.finalizedTo().Before(format013) {
		return errNeedsFormat013
	}
	return nil
}

// registeredVersion is the version that this node registers.
func (n *Node) registeredVersion() string {
	if n.allowsFormat012() == nil {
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

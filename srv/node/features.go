package node

import (
	"missingos/srv/dc"
	"missingos/srv/dcpb"
	"missingos/srv/tree"
)

// The formats of each release since 0.12 have one gate. The operator opens them (format.go).
//
// All gates are in one [dc.Formats]. A tree gets it from [tree.Env.Gates], and passes it on in the Config of its
// services. Call Check(dc.Format016) on it before proposing or sending anything that 0.15 cannot safely ignore. In
// tests, cluster.Format(dc.Format015) starts a cluster in which only that gate is closed.

var (
	// format011 is the format version of a cluster that has never been finalized.
	format011 = dc.Version{0, 11, 0}
	format012 = dc.Format012.Version()

	// errNeedsFormat has the answer of each closed gate, so that asking allocates nothing.
	errNeedsFormat = formatErrors()
)

func formatErrors() map[dc.Format]error {
	errs := map[dc.Format]error{}
	for f := dc.Format012; !dc.FormatVersion.Before(f.Version()); f++ {
		errs[f] = needsFormat(f)
	}
	return errs
}

func needsFormat(f dc.Format) error {
	return dc.Errorf(dc.Unsupported, "", "", "this needs the formats of %s, and the upgrade is not finalized: when "+
		"all nodes run %s, run `dcctl upgrade finalize`", f.Version(), dc.FormatVersion)
}

// formats is what the services and the client of this node get.
func (n *Node) formats() dc.Formats { return dc.NewFormats(n.allowsFormat) }

func (n *Node) allowsFormat(f dc.Format) error { return n.directory.allowsFormat(f) }

// allowsFormat is the gate of f. Every small write asks, so it takes no lock.
func (d *directory) allowsFormat(f dc.Format) error {
	if !d.finalizedTo().Before(f.Version()) {
		return nil
	}
	if err, ok := errNeedsFormat[f]; ok {
		return err
	}
	return needsFormat(f)
}

// registeredVersion is the version that this node registers.
func (n *Node) registeredVersion() string {
	if n.allowsFormat(dc.Format012) == nil {
		return Version
	}
	return dc.UnfinalizedVersion(Version)
}

// gate is [tree.Env].Gate, which no built-in tree uses. It is open once every member, up or down, has registered a
// version that has f.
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

package node

import (
	"missingos/srv/dc"
	"missingos/srv/dcpb"
)

// A feature puts something into logs or states that earlier versions do not know. Until every node of the cluster runs a version that does, it is refused: a
// replica that meets what it does not know stops. Nodes say at each start what they run, so this can be told of nodes that are down, too, and
// meta's leader admits and registers none that is older than all others ([meta.Service.Register]): what was allowed once stays so. When
// something new is put into a log, it gets a line here, and its door asks allows.
type feature struct {
	name  string
	since dc.Version
}

var (
	fencedWrites  = feature{"writes under a fencing token", dc.Version{0, 2, 0}}
	movedBlocks   = feature{"moves of blocks", dc.Version{0, 3, 0}}
	fullFiles     = feature{"access control lists, clones and files without names in /dc/data", dc.Version{0, 3, 0}}
	rowsExpire    = feature{"rows with a time to live", dc.Version{0, 3, 0}}
	kvRanges      = feature{"tables of more than one range", dc.Version{0, 3, 0}}
	fileLocks     = feature{"locks of files in /dc/data across nodes", dc.Version{0, 4, 0}}
	fileLeases    = feature{"leases on files", dc.Version{0, 4, 0}}
	topicSegments = feature{"topics in segment files", dc.Version{0, 5, 0}}
	kvHistory     = feature{"the history of tables, and merging their ranges", dc.Version{0, 6, 0}}
	jobCell       = feature{"the current format of jobs", dc.Version{0, 6, 0}}
	removedTrees  = feature{"removal of trees in /dc/data", dc.Version{0, 7, 0}}
	mendedFiles   = feature{"repairs of the metadata of /dc/data", dc.Version{0, 7, 0}}
	kvSpread      = feature{"tables in several groups, hashed tables and versions of rows", dc.Version{0, 7, 0}}
	lockBatches   = feature{"batched changes of /dc/lock", dc.Version{0, 8, 0}}
	dataSpread    = feature{"/dc/data in several groups", dc.Version{0, 8, 0}}
	kvPacks       = feature{"packed rows of tables", dc.Version{0, 9, 0}}
	dataPlanner   = feature{"the data planner", dc.Version{0, 9, 0}}
	compactFiles  = feature{"compaction of files, and times that are set with a commit", dc.Version{0, 10, 0}}
	lockLean      = feature{"the history of /dc/lock in chains and segments", dc.Version{0, 10, 0}}
	compression   = feature{"compressed blocks", dc.Version{0, 10, 0}} // in no log, but a node that has one cannot go back
	topicRuns     = feature{"runs of acknowledgements of messages", dc.Version{0, 10, 0}}
)

// format012 is the one gate for everything that 0.12 adds to logs, states and requests.
var format012 = feature{"the formats of 0.12", dc.Version{0, 12, 0}}

// allowsFormat012 is the [dc.Gate] that every service and the client of this node get.
func (n *Node) allowsFormat012() error { return n.directory.allows(format012) }

// allows says dc.Unsupported while some node of the cluster runs a version that does not know f. Every small write asks: it takes no lock.
func (d *directory) allows(f feature) error {
	if n := d.oldest.Load(); n != nil && n.version.Before(f.since) {
		return dc.Errorf(dc.Unsupported, f.name, "",
			"node %s runs version %s, which does not support this; all nodes must run %s or later",
			n.name, n.version, f.since)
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

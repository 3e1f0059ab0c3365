package file

import (
	"math"
	"slices"

	"missingos/srv/dc"
)

// InBackup stands among the nodes of a block for the backup that the cluster is being restored from. Only a cluster
// that was founded with format 0.13 can have it. See docs/design/restore.md.
const InBackup dc.NodeID = math.MaxUint32

// Restoring tells whether the nodes of a block include [InBackup].
func Restoring(nodes []dc.NodeID) bool { return slices.Contains(nodes, InBackup) }

// WithoutBackup returns a copy of the nodes of a block that lacks [InBackup].
func WithoutBackup(nodes []dc.NodeID) []dc.NodeID {
	return slices.DeleteFunc(slices.Clone(nodes), func(n dc.NodeID) bool { return n == InBackup })
}

package data

import (
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/machine/internal/rowkinds"
)

// Restore prepares the state of a backup for a new cluster. All blocks are now on one node, no old node has garbage to
// delete, and no mount has locks or delegations. It calls check for each block and fails with its first error.
// Unfinished moves and changes between groups are left to the first leader.
func Restore(e *edit.Editor, node dc.NodeID, check func(file.Location) error) {
	RestorePlaced(e, func(l file.Location) (dc.NodeID, error) { return node, check(l) })
}

// RestorePlaced is [Restore] with a node for each block, which may be [file.InBackup]. It asks in the order of the ids.
func RestorePlaced(e *edit.Editor, place func(file.Location) (dc.NodeID, error)) {
	e.Each(prefix(key(kindBlock, 0)), func(tx storage.Tx, k, value []byte) {
		row := &command.DataBlock{}
		decode("block", value, row)
		id, err := file.ParseBlockID(k[prefixBytes:])
		var node dc.NodeID
		if err == nil {
			node, err = place(holding(id, row).Location)
		}
		e.Fail(err)
		if file.Coded(nodesOf(row)) { // it is coded again at once, since its copies may not fit
			row.WrittenMs = 1
		}
		row.Nodes = []uint64{uint64(node)}
		tx.Set(k, encode(row))
	})
	rowkinds.Data.Clear(e)
}

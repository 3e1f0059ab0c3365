package data

import (
	"slices"

	"missingos/srv/dc/file"
	"missingos/storage"
)

// Placed is emitted whenever the nodes in a block's row change. Was is empty for a new row and Now for a deleted one.
// Listeners must not change the slices.
type Placed struct {
	Block    file.BlockID
	Was, Now []uint64
}

// emitPlaced must accompany every write that creates or deletes a block row or changes its nodes.
func emitPlaced(tx storage.Tx, id []byte, was, now []uint64) {
	if block, err := file.ParseBlockID(id); err == nil && !slices.Equal(was, now) {
		tx.Emit(Placed{Block: block, Was: was, Now: now})
	}
}

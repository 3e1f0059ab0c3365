package restore

import (
	"cmp"
	"context"
	"errors"
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/edit"
	"missingos/storage/machine/data"
)

// leaveBlocks makes the block rows of a data group name the backup. A block that the backup lacks gets the new node, as
// in a whole restore, and so counts as lost. The rows and the backup's index are both in the order of the ids.
func (r *restorer) leaveBlocks(ctx context.Context, e *edit.Editor) {
	var listErr error
	next, stop := iter.Pull2(func(yield func(file.BlockID, int) bool) {
		listErr = r.backup.BlockList(ctx, func(id file.BlockID, size int) error {
			if !yield(id, size) {
				return errors.New("no more blocks are needed")
			}
			return nil
		})
	})
	defer stop()
	id, size, more := next()
	data.RestorePlaced(e, func(l file.Location) (dc.NodeID, error) {
		for more && id.Compare(l.Block) < 0 {
			id, size, more = next()
		}
		if more && id == l.Block && size == l.Bytes {
			return file.InBackup, ctx.Err()
		}
		return r.node, cmp.Or(listErr, r.checkBlock(l))
	})
}

package client

import (
	"context"
	"errors"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

var errInBackup = errors.New("it is still in the backup that the cluster is being restored from; " +
	"`dcctl backup restore-blocks DEST` brings it back")

// PutCopy stores a block that has its id already on one node, without a sync. Nobody may change data afterwards.
func (d *Data) PutCopy(ctx context.Context, n dc.NodeID, id file.BlockID, data []byte, layout file.Layout) (err error) {
	b := &newBlock{id: id, data: data, sums: file.Sum(0, data), layout: layout}
	d.deliver(ctx, n, &delivery{newBlock: b, chain: &chain{}}, func(outcome error) { err = outcome })
	return err
}

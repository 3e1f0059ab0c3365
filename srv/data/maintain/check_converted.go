package maintain

import (
	"context"
	"slices"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

const (
	// convertedWait is how long the check of one store waits in all for the old forms of converted blocks to be deleted.
	convertedWait = 20 * time.Second
	convertedPoll = 200 * time.Millisecond
)

// converting finds the records in a page of a store that no row names only because their block is being converted.
// Without it, no check would pass while blocks are being coded. It takes the time that it waits from left.
func (a *admin) converting(
	ctx context.Context, n dc.NodeID, page []client.StoredBlock, places [][]dc.NodeID, left *time.Duration,
) map[file.BlockID]bool {
	found := map[file.BlockID]bool{}
	var old []file.BlockID
	for i, b := range page {
		switch piece := b.Block != b.Block.Whole(); {
		case len(places[i]) == 0 || file.Names(places[i], n, b.Block):
		case piece && b.Age < file.KeepFetched: // the command that names it may be under way
			found[b.Block] = true
		case piece || file.Coded(places[i]):
			old = append(old, b.Block)
		}
	}
	for len(old) > 0 {
		sizes, err := a.n.Files.HaveBlocks(ctx, n, old)
		if err != nil {
			break
		}
		for i, id := range old {
			found[id] = sizes[i] == 0
		}
		old = slices.DeleteFunc(old, func(id file.BlockID) bool { return found[id] })
		if len(old) == 0 || *left <= 0 || !retry.Sleep(ctx, convertedPoll) {
			break
		}
		*left -= convertedPoll
	}
	return found
}

package data

import (
	"context"
	"sync/atomic"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// DefaultScrub is how long a scrub of a whole store takes: a disk is read once a week, which nobody feels.
const DefaultScrub = 7 * 24 * time.Hour

// Scrub reads every block once, on all disks in parallel, at a pace that makes it last for period. It begins where the
// last one stopped, also before a restart. Bad copies are reported to the data group's leader, who has them replaced.
// It returns how many it found when it is through or ctx ends, and the error of the first report that failed.
func (b *Blocks) Scrub(ctx context.Context, self dc.NodeID, period time.Duration) (bad int, err error) {
	var found atomic.Int64
	err = b.store.Scrub(ctx, period, func(id file.BlockID) error {
		found.Add(1)
		if b.peers == nil {
			return nil
		}
		return b.peers.ReportBad(ctx, []file.BadCopy{{Block: id, Node: self}})
	})
	return int(found.Load()), err
}

package maintain

import (
	"context"

	"missingos/srv/data/internal/pace"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/storage/block"
)

// AdjustRate keeps the repair rate that the node reports in line with its disks and their load, until ctx ends. address
// is that of the node on this machine.
func (n *Node) AdjustRate(ctx context.Context, disks *block.Set, address string) {
	meter := pace.Meter{Address: address}
	for retry.Sleep(ctx, pace.Every) {
		var dirs []string
		for _, d := range disks.Disks() {
			if d.State == block.DiskOK {
				dirs = append(dirs, d.Dir)
			}
		}
		if len(dirs) <= 1 { // it has the least rate in any case
			n.repairRate.Store(pace.DiskRate)
			continue
		}
		_, _ = chans.Await(ctx, 0, func() error { // a disk that hangs must not hold up the shutdown
			n.repairRate.Store(pace.Next(n.repairRate.Load(), meter.Measure(dirs)))
			return nil
		})
	}
}

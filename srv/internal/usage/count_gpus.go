package usage

import (
	"context"

	"missingos/srv/dcpb"
)

// countGPUs sends an entry for each GPU that a task holds now.
func (r *report) countGPUs(ctx context.Context) error {
	for seen := 0; ; {
		loads, err := r.Jobs.Loads(ctx, seen)
		if err != nil || len(loads) == 0 {
			return err
		}
		seen += len(loads)
		for _, l := range loads {
			var entries []*dcpb.UsageEntry
			for _, g := range l.Gpus {
				entries = append(entries, &dcpb.UsageEntry{
					Kind: dcpb.UsageEntry_GPU, Amount: 1, Uid: &g.Uid, Job: g.JobName, Node: l.Node.Name, Id: uint64(g.Number),
				})
			}
			if entries != nil {
				r.add(0, entries...)
			}
		}
	}
}

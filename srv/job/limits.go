package job

import (
	"context"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/storage"
	"missingos/storage/machine/job"
)

// admitMemoryLimit keeps a user from escaping a quota of memory, which counts only what tasks reserve.
func (t *term) admitMemoryLimit(ctx context.Context, uid uint32, spec *jobspec.Spec) error {
	if !spec.ExceedsMemory() {
		return nil
	}
	return t.replica.View(ctx, func(rd storage.Reader) error {
		for _, q := range job.Settings(rd).Quotas {
			if q.Uid == uid && work.AmountOf(q.Most)[work.Memory] > 0 {
				return dc.Errorf(dc.Denied, "job.submit", spec.Name, "memory-limit: user %d has a quota of memory, "+
					"so a task cannot use more than it reserves; set only memory, or mem_limit in a Compose file", uid)
			}
		}
		return nil
	})
}

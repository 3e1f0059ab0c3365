package datafs

import (
	"context"
	"time"

	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// There are two places where a quota does not count. Nothing new is accepted there.

var errNameInTrash = dc.Errorf(dc.NotOwner, "", "",
	"the directory is in a trash, which takes only what is removed; move it out of the trash first")

// isTrashed tells whether a directory is a trash or lies in one. It says no if the directories above do not answer
// soon, since new files must not depend on their groups.
func (f *FS) isTrashed(ctx context.Context, dir file.Ino) bool {
	if !f.trash.seen.Load() || time.Since(timeOf(f.trash.silent.Load())) < service.FailureRecent {
		return false
	}
	soon, cancel := context.WithTimeout(ctx, aboveTimeout)
	defer cancel()
	trash := f.inTrash(soon, file.Attr{Parent: dir})
	if soon.Err() != nil && ctx.Err() == nil {
		f.trash.silent.Store(nowNano())
	}
	return trash.IsTrash
}

// checkQuotaDepth refuses growth of ino, which counts towards quotas, if it also lies in one that is nested too deeply
// to count. A new quota further up, a clone or two renames at once can cause that.
func (f *FS) checkQuotaDepth(ctx context.Context, ino file.Ino, quotas []file.Ino) error {
	if len(quotas) < file.MaxNestedQuotas {
		return nil
	}
	for a, err := range file.Climb(ino, func(ino file.Ino) (file.Attr, error) { return f.node.StatAbove(ctx, ino) }) {
		if err != nil || a.Quotas.Has(a.Ino) {
			return err
		}
		if max(a.Settings.QuotaBytes, a.Settings.QuotaFiles) > 0 {
			return dc.Errorf(dc.OverQuota, "", "", "the quota of the directory with inode %d lies inside %d others "+
				"(MaxNestedQuotas) and cannot be counted; turn one of them off", uint64(a.Ino), file.MaxNestedQuotas)
		}
	}
	return nil
}

package quota

import (
	"context"
	"errors"
	"slices"

	"missingos/fs/datafs/internal/trash"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// quotasOf returns the quotas of an inode that the kernel has looked at. A node that has seen none asks nobody.
func (q *Accounts) quotasOf(ctx context.Context, ino file.Ino) ([]file.Ino, error) {
	if !q.seen.Load() {
		a, _ := q.node.Leased(ino)
		q.Note(a)
		if a.Quotas == "" {
			return nil, nil
		}
	}
	a, err := q.node.Stat(ctx, ino, 0)
	if dc.KindOf(err) == dc.Stale { // the change itself gives the right error
		return nil, nil
	}
	return a.Quotas.Dirs(), err
}

// ReserveIn finds room for new files in a directory.
func (q *Accounts) ReserveIn(ctx context.Context, dir file.Ino, need file.Amount) (Reservation, error) {
	if q.trash.Holds(ctx, dir) {
		return nil, trash.ErrNewName
	}
	quotas, err := q.quotasOf(ctx, dir)
	if err != nil {
		return nil, err
	}
	return q.reserve(ctx, dir, quotas, need)
}

// ReserveClone is ReserveIn for a clone, which first waits for an earlier one to be counted.
func (q *Accounts) ReserveClone(ctx context.Context, dir file.Ino, need file.Amount) (Reservation, error) {
	if quotas, _ := q.quotasOf(ctx, dir); len(quotas) > 0 {
		wait, cancel := context.WithTimeout(ctx, dc.OpTimeout)
		defer cancel()
		_ = q.awaitCounted(wait, quotas...) // otherwise it goes by what has been counted
	}
	return q.ReserveIn(ctx, dir, need)
}

// Make is Service.Make within the quotas. A file without a name counts as a file once it is linked.
func (q *Accounts) Make(ctx context.Context, m file.Make) (a file.Attr, existed bool, err error) {
	if !m.Nameless {
		room, err := q.ReserveIn(ctx, m.Dir, file.Amount{Files: 1})
		defer room.Release()
		if errors.Is(err, dc.OverQuota) {
			if _, absent := q.node.Lookup(ctx, m.Dir, m.Name); absent == nil { // another node has made it
				err = nil
			}
		}
		if err != nil {
			return a, false, err
		}
	}
	a, existed, err = q.node.Make(ctx, m)
	q.Note(a)
	return a, existed, err
}

// ReserveLink finds room for another name of a file.
func (q *Accounts) ReserveLink(ctx context.Context, ino, dir file.Ino) (Reservation, error) {
	if q.trash.Holds(ctx, dir) {
		return nil, trash.ErrNewName
	}
	quotas, err := q.quotasOf(ctx, dir)
	if err != nil || len(quotas) == 0 {
		return nil, err
	}
	a, err := q.node.Stat(ctx, ino, 0)
	if err != nil {
		return nil, err
	}
	if err := q.checkQuotaDepth(ctx, dir, quotas); err != nil {
		return nil, err
	}
	entered := slices.DeleteFunc(slices.Clone(quotas), a.Quotas.Has)
	room, err := q.reserve(ctx, dir, entered, file.Amount{Bytes: a.Allocated, Files: int64(min(a.Nlink, 1))})
	if err != nil || a.Nlink > 0 {
		return room, err
	}
	named, err := q.reserve(ctx, dir, quotas, file.Amount{Files: 1})
	return room.and(named, err)
}

// CheckRoom sees that the quota of dir has room now. It reserves none.
func (q *Accounts) CheckRoom(ctx context.Context, dir file.Ino, need file.Amount) error {
	room, err := q.reserve(ctx, dir, []file.Ino{dir}, need)
	room.Release()
	return err
}

// checkQuotaDepth refuses growth of ino, which counts towards quotas, if it also lies in one that is nested too deeply
// to count. A new quota further up, a clone or two renames at once can cause that.
func (q *Accounts) checkQuotaDepth(ctx context.Context, ino file.Ino, quotas []file.Ino) error {
	if len(quotas) < file.MaxNestedQuotas {
		return nil
	}
	for a, err := range file.Climb(ino, func(ino file.Ino) (file.Attr, error) { return q.node.StatAbove(ctx, ino) }) {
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

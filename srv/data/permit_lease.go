package data

import (
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/machine/data"
)

const (
	verdictTTL       = time.Minute
	maxVerdictInodes = 256 // the file and the directories above it
	verdictPage      = 64  // extents that are read at a time
)

// A verdictBasis is what a check has read.
type verdictBasis struct {
	dirs  []uint64  // of this group
	until time.Time // when the first directory of another group must be asked for again
}

// usesForeign notes directories of another group, which were asked for at that time. b may be nil.
func (b *verdictBasis) usesForeign(asked time.Time) {
	if until := asked.Add(file.AncestorsTTL); b != nil && until.Before(b.until) {
		b.until = until
	}
}

// lease lets the caller keep a permission to read (docs/design/datasets.md#permissions). l has begun before the check,
// so it grants no inode that has changed since. Without a grant, out is an ordinary answer.
func (c *accessCheck) lease(ctx context.Context, l *look, q *dcpb.DataPermitRequest, out *dcpb.DataPermitReply) {
	// The image of a disk changes all the time, and its writes should wait for nobody.
	if c.inode.Nlink == 0 || attr(c.inode).FileAttr().Disk.Image || len(c.basis.dirs) >= maxVerdictInodes {
		return
	}
	l.about(c.inode.Ino)
	l.about(c.basis.dirs...)
	var extents []*dcpb.DataExtent
	err := c.replica.Local(func(rd storage.Reader) error {
		share, delegations := data.LoadShare(rd), data.LoadDelegations(rd)
		for _, ino := range l.inos {
			if !share.Free(ino) || delegations.Of(rd, ino) != nil {
				return dc.Busy
			}
		}
		extents = c.extents(rd, max(q.ExtentsFrom, 0), min(q.ExtentsTo, file.MaxFileBytes))
		return nil
	})
	if err != nil || l.table.Settle(ctx, l.inos...) != nil || l.table.Lasts() != nil {
		return
	}
	out.Grant, out.DependsOn = l.grant(), dc.ConvertIDs[uint64](l.inos)
	if len(out.Grant.Refused) == 0 {
		out.Extents, out.OnlyPath = extents, c.inode.Nlink == 1 && !c.shortened
		out.LastsMs = time.Until(c.basis.until).Milliseconds()
	}
}

// extents lists those in blocks among the first file.MaxExtentsPage of [from, to), without their nodes.
func (c *accessCheck) extents(rd storage.Reader, from, to int64) (all []*dcpb.DataExtent) {
	for n := 0; from < to && n < file.MaxExtentsPage; n += verdictPage {
		var page []file.Extent
		page, from = data.Extents(rd, c.inode, from, verdictPage)
		for _, e := range page {
			if len(e.Inline) == 0 {
				all = append(all, &dcpb.DataExtent{Off: e.Off, Len: e.Len, Block: e.Block.Bytes(), BlockOff: e.BlockOff})
			}
		}
	}
	return all
}

package data

import (
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// One step passes a layout on to at most so many entries and extents.
const (
	relayoutNames   = 128
	relayoutExtents = 256
)

// RelayoutQueued is emitted when an inode is added to [Relayouts].
type RelayoutQueued struct{}

// Relayouts lists up to limit inodes, after one, whose entries or extents have yet to get their layout or
// their quotas.
func Relayouts(rd storage.Reader, from file.Ino, limit int) []file.Ino {
	return inosOf(rd, kindLayout, from, limit)
}

func relayoutKey(ino file.Ino) []byte { return inoKey(kindLayout, ino, 0) }

// queueRelayout has the layout of in passed on, from the beginning, on behalf of a user.
func (o *operation) queueRelayout(in *command.DataInode, by uint32) {
	o.tx.Set(relayoutKey(inoOf(in)), encode(&command.DataRelayoutProgress{Uid: by}))
	o.tx.Emit(RelayoutQueued{})
}

// relayout takes the next step for a queued inode. It changes no times and no versions.
func (o *operation) relayout(c *command.DataRelayout) (*command.DataResult, error) {
	ino, res, at := file.Ino(c.Ino), &command.DataResult{}, &command.DataRelayoutProgress{}
	row, ok := o.tx.Get(relayoutKey(ino))
	if !ok {
		return res, nil
	}
	decode("relayout", row, at)
	switch in, ok := loadInode(o.tx, ino); {
	case !ok:
	case isDir(in):
		if res.More = o.relayoutDir(c, in, at); !res.More && in.Recounting != nil {
			in.Recounting = nil
			o.put(in)
		}
	default:
		at.Off, res.More = o.relayoutFile(c, in, at.Off)
	}
	if res.More {
		o.tx.Set(relayoutKey(ino), encode(at))
	} else {
		o.tx.Delete(relayoutKey(ino))
	}
	return res, nil
}

func (o *operation) relayoutDir(
	c *command.DataRelayout, dir *command.DataInode, at *command.DataRelayoutProgress,
) (more bool) {
	var page []*command.DataName
	var rows []*command.DataDentry
	for name, d := range Entries(o.tx, inoOf(dir), string(at.After)) {
		// Only the first inode of a step may have to be borrowed.
		if more = len(page) == relayoutNames || len(page) > 0 && !o.share.Free(file.Ino(d.Ino)); more {
			break
		}
		page, rows = append(page, &command.DataName{Name: []byte(name), Ino: d.Ino}), append(rows, d)
	}
	left := uint64(relayoutExtents)
	for i, e := range page {
		at.After = e.Name
		in, ok := loadInode(o.tx, file.Ino(e.Ino))
		if !ok || isDir(in) && !knowsName(o.tx, in, inoOf(dir), e.Name) { // damage, which could be a loop
			continue
		}
		// A borrowed inode is counted when its loan is settled. Until then dir must show that the count is incomplete.
		more = more || dir.Recounting != nil && !o.share.Free(inoOf(in))
		if o.recountEntry(dir, e.Name, rows[i], in); at.OnlyQuotas {
			continue
		}
		was, coding := LayoutOf(in), codingOf(in)
		if inheritLayout(dir, in, at.Uid) {
			o.put(in)
		}
		switch {
		case !isDir(in) && (in.Extents == 0 || LayoutOf(in) == was && codingOf(in) == coding):
		case !isDir(in) && in.Extents <= left && o.share.Free(inoOf(in)):
			left -= in.Extents
			o.relayoutFile(c, in, 0)
		default:
			o.queueRelayout(in, at.Uid)
		}
	}
	return more
}

func (o *operation) relayoutFile(c *command.DataRelayout, in *command.DataInode, from int64) (next int64, more bool) {
	page := o.overlapping(inoOf(in), from, maxOffset, relayoutExtents, false)
	for _, e := range page {
		if next = e.end(); e.layout != LayoutOf(in) || e.coding != codingOf(in) {
			o.blocks.countExtent(o.tx, e, -1)
			o.writeExtent(in, e)
		}
	}
	if c.CountReductions && LayoutOf(in).Replicas() == 1 {
		in.Reductions++
		o.put(in)
	}
	return next, len(page) >= relayoutExtents
}

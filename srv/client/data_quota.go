package client

import (
	"context"
	"time"

	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A group's part of a quota is waited for so long, and much less once a group has been silent.
const quotaTimeout, silentQuotaTimeout = 3 * time.Second, 250 * time.Millisecond

// QuotaUsage asks every group about a directory's quota. last is the previous result, if any. The group of the inode
// near must answer, and the first time all must. Any other that is silent counts as it did in last.
func (d *Data) QuotaUsage(ctx context.Context, dir, near file.Ino, last file.QuotaUsage) (file.QuotaUsage, error) {
	timeout, nearby := quotaTimeout, d.GroupOfInode(near)
	if last.Silent {
		timeout = silentQuotaTimeout
	}
	var answers [file.MaxGroups]*dcpb.DataQuotaReply
	var silent [file.MaxGroups]bool
	d.places.atLeast(nearby + 1)
	err := d.eachKnown(func(g *dataGroup) error {
		ask := func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
			answers[g.number], err = s.Quota(ctx, &dcpb.DataStatRequest{Header: h, Ino: uint64(dir)})
			d.places.atLeast(int(answers[g.number].GetGroups()))
			return err
		}
		if g.number == nearby || last.Slots == nil {
			return g.query(ctx, ask)
		}
		attempt, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		silent[g.number] = g.query(attempt, ask) != nil
		return nil
	})
	if err != nil {
		return last, err
	}
	u := mergeQuota(answers[:], last.Limit)
	u.Silent = silent != [file.MaxGroups]bool{}
	for slot, part := range last.Slots {
		if silent[d.GroupOf(slot)] {
			u.Slots[slot] = part
		}
	}
	for _, part := range u.Slots {
		u.Sum.Add(part)
	}
	return u, nil
}

// mergeQuota counts each slot once. At the end of its move a slot has no owner, and then two groups have all its rows.
func mergeQuota(answers []*dcpb.DataQuotaReply, lastLimit file.Amount) file.QuotaUsage {
	u := file.QuotaUsage{Limit: lastLimit, Slots: map[uint16]file.Tally{}}
	best, homeFound := map[uint16]*dcpb.DataQuotaSlot{}, false
	for _, a := range answers {
		limit := file.Amount{Bytes: a.GetLimitBytes(), Files: a.GetLimitFiles()}
		if a.GetHasDir() || !homeFound && limit != (file.Amount{}) {
			u.Limit, homeFound = limit, a.HasDir
		}
		for _, s := range a.GetSlots() {
			if other := best[uint16(s.Slot)]; s.Owned || !other.GetOwned() && s.Files >= other.GetFiles() {
				best[uint16(s.Slot)] = s
			}
		}
	}
	for slot, s := range best {
		u.Slots[slot] = file.Tally{Files: s.Files, Dirs: s.Dirs, Bytes: s.Bytes, Size: s.Size}
		u.Counting, u.Removing = u.Counting || s.Counting, u.Removing || s.Removing
	}
	return u
}

package data

import (
	"context"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/replica"
	"missingos/storage"
	"missingos/storage/machine/data"
)

// countPage is how many inodes are counted in one state.
const countPage = 8192

// weighSlots counts the inodes and bytes of each slot of a group, until it has proved too large to move.
func (s *Service) weighSlots(ctx context.Context, r replica.Replica) (*dcpb.DataWeighReply, error) {
	var slots []data.SlotUse
	var splits file.Splits
	err := r.Local(func(rd storage.Reader) error {
		slots, splits = data.SlotUses(rd, 0), data.LoadShare(rd).GetSplits()
		return nil
	})
	if err != nil {
		return nil, err
	}
	most := s.cfg.Planner.full() / movedPart
	if s.cfg.Formats.Check(dc.Format014) != nil { // without splits slot 0 gives nothing, and others move at any size
		most = 1 << file.SeqBits
		slots = slices.DeleteFunc(slots, func(u data.SlotUse) bool { return u.Slot == 0 })
	}
	out := &dcpb.DataWeighReply{Measured: true}
	for _, u := range slots {
		use := &dcpb.DataSlotUse{Slot: uint32(u.Slot)}
		for _, inos := range splits.Ranges(u.Slot) {
			if err := weighRange(ctx, r, inos, most, use); err != nil {
				return nil, err
			}
		}
		out.Slots = append(out.Slots, use)
	}
	return out, nil
}

// weighRange adds a range to use. After each page it pauses for as long as that took.
func weighRange(ctx context.Context, r replica.Replica, inos file.InoRange, most int64, use *dcpb.DataSlotUse) error {
	for !use.More {
		var page data.Weighing
		began := time.Now()
		err := r.Local(func(rd storage.Reader) error { page = data.Weigh(rd, inos, countPage, most+1); return nil })
		if err != nil || page.Inodes == 0 {
			return err
		}
		inos.From, use.Inodes, use.Bytes = page.Next, use.Inodes+page.Inodes, use.Bytes+page.Bytes
		use.More = file.Weight(use.Inodes, use.Bytes) > most
		if !retry.Sleep(ctx, time.Since(began)) {
			return dc.Wrap(ctx.Err(), "weigh slots", "")
		}
	}
	return nil
}

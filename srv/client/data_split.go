package client

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// Split gives the oldest files of a slot to a new slot in the same group, until they have a [file.Weight], and returns
// the new slot. It may get less, since a split takes one range of inode numbers. After each step, which has a deadline
// of its own, progress hears what it has got so far, unless it is nil. After an error the new slot keeps that.
func (d *Data) Split(ctx context.Context, slot int, weight int64, progress func(into int, got int64)) (int, error) {
	if err := d.c.cfg.Formats.Check(dc.Format014); err != nil {
		return 0, err
	}
	if err := d.checkSlot(ctx, "data split", slot); err != nil {
		return 0, err
	}
	step := &dcpb.DataSplitRequest{Slot: uint32(slot), Weight: weight}
	for {
		out, err := d.splitStep(ctx, step)
		if err != nil {
			return 0, err
		}
		step.Into, step.Weight = out.Slot, step.Weight-out.Weight
		if progress != nil {
			progress(int(out.Slot), weight-step.Weight)
		}
		if !out.More {
			return int(out.Slot), nil
		}
	}
}

func (d *Data) splitStep(ctx context.Context, q *dcpb.DataSplitRequest) (out *dcpb.DataSplitReply, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*dc.OpTimeout)
	defer cancel()
	err = d.follow(ctx, file.FirstIno(uint16(q.Slot)), func(ctx context.Context, g *dataGroup) error {
		return g.mutate(ctx, func(ctx context.Context, s dcpb.DataClient, h *dcpb.Header) (err error) {
			out, err = s.Split(ctx, &dcpb.DataSplitRequest{Header: h, Slot: q.Slot, Into: q.Into, Weight: q.Weight})
			return err
		})
	})
	return out, err
}

// SlotOf returns the slot that an inode belongs to, as far as this node knows. It does not block.
func (d *Data) SlotOf(ino file.Ino) uint16 { return d.places.knownSplits().SlotOf(ino) }

// GroupOfInode is [Data.GroupOf] for the slot of an inode.
func (d *Data) GroupOfInode(ino file.Ino) int { return d.GroupOf(d.SlotOf(ino)) }

// inDifferentSlots is false also if only the inodes' group can tell, since this node has not heard of a slot's split.
func (d *Data) inDifferentSlots(a, b file.Ino) bool {
	splits := d.places.knownSplits()
	return splits.Knows(a.Slot()) && splits.Knows(b.Slot()) && splits.SlotOf(a) != splits.SlotOf(b) ||
		!file.MayShareSlot(a, b)
}

func (p *slotPlaces) knownSplits() file.Splits {
	if known := p.splits.Load(); known != nil {
		return *known
	}
	return nil
}

func (p *slotPlaces) learnSplits(more file.Splits) {
	if len(more) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.splits.Store(new(p.knownSplits().Merge(more)))
}

// forgetSplit drops the split that has made a slot.
func (p *slotPlaces) forgetSplit(slot uint16) {
	p.mu.Lock()
	defer p.mu.Unlock()
	rest := slices.DeleteFunc(slices.Collect(p.knownSplits().All()), func(x file.Split) bool { return x.Slot == slot })
	p.splits.Store(new(file.NewSplits(rest...)))
}

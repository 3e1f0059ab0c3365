package data

import (
	"iter"
	"maps"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

const (
	splitOp = "data split"
	// A file of hugeBytes stays in its slot: a split ends before it, and the next begins after it. Otherwise a split
	// could take far more than was asked for, and the planner would move that back and forth.
	hugeBytes = 8 << 40
)

// split gives the oldest inodes of a slot to a new slot of the same group (docs/design/files.md#splitting-slots).
// Each step leaves two complete slots, so a split that is abandoned needs no recovery.
func (o *operation) split(c *command.DataSplit) (*command.DataResult, error) {
	slot := uint16(c.Slot)
	switch {
	case !o.share.Spread():
		return nil, dc.Errorf(dc.Invalid, splitOp, "", "there is only one data group; see dcctl data spread")
	case !o.share.Knows(c.Slot):
		return nil, noSuchSlot(splitOp, c.Slot)
	case !o.share.Has(slot):
		return nil, NotFree(file.FirstIno(slot))
	case o.share.Leaving != nil && o.share.Leaving.Slot == c.Slot:
		return nil, dc.Errorf(dc.Busy, splitOp, "", "slot %d is moving; try again when that is done", slot)
	}
	split, rest, err := o.resumeSplit(slot, uint16(c.Into))
	if err != nil {
		return nil, err
	}
	var taken Weighing
	for in := range inodesIn(o.tx, rest) {
		if in.Allocated >= hugeBytes || !taken.add(in, movedRows, c.Weight) {
			break
		}
	}
	if taken.Inodes > 0 {
		split.To = taken.Next
		o.setSplits(o.share.splits().Merge(file.NewSplits(split)), file.InoRange{From: rest.From, To: taken.Next})
		o.putShare()
	}
	done := &command.DataSplit{Slot: c.Slot, Into: uint32(split.Slot), Weight: file.Weight(taken.Inodes, taken.Bytes)}
	return &command.DataResult{Split: done, More: taken.Inodes == movedRows && done.Weight < c.Weight}, nil
}

// resumeSplit returns the split that has made the slot into, or with 0 a new and empty one, and the numbers by which it
// can grow. A slot that has once begun to move grows no more, since other groups rely on what they know of it.
func (o *operation) resumeSplit(slot, into uint16) (split file.Split, rest file.InoRange, err error) {
	if into == 0 {
		return o.beginSplit(slot)
	}
	split, ok := o.share.splits().Find(into)
	if !ok || split.Parent != slot {
		return split, rest, noSuchSlot(splitOp, uint32(into))
	}
	for _, r := range o.share.splits().Ranges(slot) {
		if r.From == split.To && o.share.Has(into) && o.share.place(into).Epoch == 0 {
			rest = r
		}
	}
	return split, rest, nil
}

func (o *operation) beginSplit(slot uint16) (split file.Split, rest file.InoRange, err error) {
	// What the slot has got from its own split is older than what was created in it.
	for _, r := range o.share.splits().Ranges(slot) {
		own := r.From.Slot() == slot
		if own { // the root directory stays in slot 0
			r.From = max(r.From, file.FirstIno(slot)+file.Root+1)
		}
		if own && rest.To != 0 {
			continue
		}
		for in := range inodesIn(o.tx, r) {
			if in.Allocated < hugeBytes {
				rest = r
				break
			}
			r.From = inoOf(in) + 1
		}
	}
	if rest.To == 0 {
		return split, rest, dc.Errorf(dc.Invalid, splitOp, "", "slot %d has no files to give away", slot)
	}
	// A group takes the numbers of the slots that begin in it, and so needs to ask nobody.
	next := file.Slots + int(o.share.Number)
	for x := range o.share.splits().All() {
		if file.FirstGroup(x.Slot) == int(o.share.Number) {
			next = max(next, int(x.Slot)+file.MaxGroups)
		}
	}
	for next < file.MaxSlots && o.share.place(uint16(next)).Epoch > 0 { // a recovery has lost its split
		next += file.MaxGroups
	}
	if next >= file.MaxSlots {
		return split, rest, dc.Errorf(dc.NoSpace, splitOp, "", "data/%d has used all its numbers of slots (MaxSlots); "+
			"move slot %d to another group and split it there", o.share.Number, slot)
	}
	return file.Split{Parent: slot, Slot: uint16(next), InoRange: file.InoRange{From: rest.From}}, rest, nil
}

func noSuchSlot(op string, slot uint32) error {
	return dc.Errorf(dc.Invalid, op, "", "there is no slot %d; see dcctl data slots", slot)
}

// setSplits replaces the group's splits, and moves the quota counts of the inodes that thus change their slot. Those
// must all lie in changed. It comes before the command writes any inode, and the caller stores the share.
func (o *operation) setSplits(now file.Splits, changed file.InoRange) {
	before := o.share.splits()
	o.share.Splits = now
	if !usesQuotas(o.tx) || slices.Equal(before, now) {
		return
	}
	counts := &quotaTx{Tx: o.tx}
	for k, row := range o.tx.Scan(rangeSpan(kindInode, changed)) {
		countInode(row, before.SlotOf(inoIn(k)), -1, counts.count)
		countInode(row, now.SlotOf(inoIn(k)), 1, counts.count)
	}
	counts.finish()
}

// slotSpans yields the spans of all rows of a slot, in the order of their keys.
func slotSpans(splits file.Splits, slot uint16) iter.Seq[storage.Span] {
	return func(yield func(storage.Span) bool) {
		ranges := splits.Ranges(slot)
		for _, kind := range inodeKinds {
			for _, r := range ranges {
				if !yield(rangeSpan(kind, r)) {
					return
				}
			}
		}
	}
}

// ownSlots lists in order the group's slots that may have inodes.
func ownSlots(rd storage.Reader, share Share) []uint16 {
	slots := map[uint16]bool{}
	for _, last := range lastOfSlots(rd) {
		slots[last.Slot()] = true
	}
	for x := range share.splits().All() {
		slots[x.Slot] = true
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(slots)), func(slot uint16) bool { return !share.Has(slot) })
}

// A Weighing is the first inodes of a range: how many they are, their bytes, and the number after the last of them.
type Weighing struct {
	Inodes, Bytes int64
	Next          file.Ino
}

// Weigh reads the inodes of a range until it has mostInodes of them, or their [file.Weight] has reached mostWeight.
func Weigh(rd storage.Reader, r file.InoRange, mostInodes, mostWeight int64) (w Weighing) {
	for in := range inodesIn(rd, r) {
		if !w.add(in, mostInodes, mostWeight) {
			break
		}
	}
	return w
}

// add counts an inode, and tells whether w is still below both bounds.
func (w *Weighing) add(in *command.DataInode, mostInodes, mostWeight int64) bool {
	*w = Weighing{w.Inodes + 1, w.Bytes + in.Allocated, inoOf(in) + 1}
	return w.Inodes < mostInodes && file.Weight(w.Inodes, w.Bytes) < mostWeight
}

func inodesIn(rd storage.Reader, r file.InoRange) iter.Seq[*command.DataInode] {
	return func(yield func(*command.DataInode) bool) {
		if r.From >= r.To {
			return
		}
		for _, row := range rd.Scan(rangeSpan(kindInode, r)) {
			in := &command.DataInode{}
			decode("inode", row, in)
			if !yield(in) {
				return
			}
		}
	}
}

package data

import (
	"bytes"
	"cmp"
	"iter"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// Inode numbers that lost entries may have given out are skipped, since another group's entry or a running mount may
// still name them. With one group the numbers stay within 32 bits; with several, the slot is above that anyway.
// Each delegation takes file.MaxDelegated numbers.
const (
	skippedInodes       = 1 << 30
	skippedSpreadInodes = 1 << 36
)

// A Layout is what the data groups know together: how many they are, and the latest place of each slot.
type Layout struct {
	share Share  // without a number
	seq   uint64 // the highest of any group
	// forgotten has, by source, the moves that a safe target waits for and a forced source does not remember.
	forgotten map[uint32]*command.DataLeave
	snapshots *command.DataSnapshotList // the newest of any group; nil if there has been none
}

// MergeLayouts reads the states of all data groups.
func MergeLayouts(all []storage.GroupState) Layout {
	l := Layout{forgotten: map[uint32]*command.DataLeave{}}
	for _, g := range all {
		l.seq = max(l.seq, loadUsage(g).Seq)
		if list := SnapshotList(g); list.Revision > l.snapshots.GetRevision() {
			l.snapshots = list
		}
		s := LoadShare(g)
		if !s.Spread() {
			continue
		}
		if !l.share.Spread() {
			l.share = Share{&command.DataShare{}}
		}
		l.share.Groups, l.share.Dirs = max(l.share.Groups, s.Groups), cmp.Or(l.share.Dirs, s.Dirs)
		l.share.Splits = l.share.splits().Merge(s.splits())
		for _, p := range s.Places {
			if p.Epoch > l.share.place(uint16(p.Slot)).Epoch {
				l.share.setPlace(p)
			}
		}
	}
	for _, g := range all {
		s := LoadShare(g)
		for _, p := range s.GetPlaces() {
			if isAttempt(p) && p.Group != s.Number && !remembered(all, p) {
				l.decide(all, p, s.Number, g.Forced)
			}
		}
	}
	return l
}

// isAttempt tells whether a place is that of a move without an outcome. A move has an epoch, and its outcome the next.
func isAttempt(p *command.DataPlace) bool { return p.Epoch%2 == 1 }

// remembered tells whether the source of an attempt will end it by itself.
func remembered(all []storage.GroupState, p *command.DataPlace) bool {
	return slices.ContainsFunc(all, func(g storage.GroupState) bool {
		s := LoadShare(g)
		return s.Spread() && s.Number == p.Group && (!g.Forced || s.place(uint16(p.Slot)).Epoch >= p.Epoch)
	})
}

// decide gives an outcome to an attempt that its source has forgotten. The slot stays there if the source has rows of
// it, and otherwise the target takes what has arrived.
func (l Layout) decide(all []storage.GroupState, p *command.DataPlace, target uint32, forced bool) {
	slot := uint16(p.Slot)
	keeps := func(g storage.GroupState) bool {
		s := LoadShare(g)
		return s.GetNumber() == p.Group && s.Has(slot) && len(slotKeys(g, l.share.splits(), slot, "")) > 0
	}
	if l.share.place(slot).Epoch == p.Epoch { // otherwise an interrupted recovery has decided
		outcome := &command.DataPlace{Slot: p.Slot, Group: target, Epoch: p.Epoch + 1}
		if slices.ContainsFunc(all, keeps) {
			outcome.Group = p.Group
		}
		l.share.setPlace(outcome)
	}
	if !forced {
		leave := &command.DataLeave{Step: command.DataLeave_STEP_CANCEL, Slot: p.Slot, To: target, Epoch: p.Epoch}
		if l.share.place(slot).Group == target {
			leave.Step = command.DataLeave_STEP_RELEASE
		}
		l.forgotten[p.Group] = leave
	}
}

// GroupOf gives the number of the group that a slot belongs to.
func (l Layout) GroupOf(slot uint16) int {
	if !l.share.Spread() {
		return 0
	}
	return int(l.share.place(slot).Group)
}

// SlotOf returns the slot that an inode belongs to.
func (l Layout) SlotOf(ino file.Ino) uint16 { return l.share.SlotOf(ino) }

// GroupOfInode is [Layout.GroupOf] for the slot of an inode.
func (l Layout) GroupOfInode(ino file.Ino) int { return l.GroupOf(l.SlotOf(ino)) }

// Recover edits the state of data/number, which may have lost its latest entries or all, so that it agrees with the
// layout. It gives up the slots that it has forgotten to have released. It returns the slots of which their group may
// have any part of the rows. Later epochs of file locks are above floor.
func Recover(tx storage.Tx, number int, l Layout, floor uint64) (incomplete []uint16) {
	counted := &quotaTx{Tx: tx}
	defer counted.finish()
	o := newOperation(counted, &command.DataCommand{})
	counted.share = &o.share
	u := o.space()
	u.Seq += skippedInodes
	tx.Delete(delegationsKey())
	if LoadTrashUse(tx) == TrashNever { // a lost entry may have said otherwise, so the next leader asks again
		tx.Delete(key(kindUse, 0))
	}
	tx.Set(epochKey(), encode(&command.DataLocks{Epoch: floor}))
	if l.share.Spread() {
		u.Seq = l.seq + skippedSpreadInodes
		incomplete = o.adoptLayout(uint32(number), l.share)
	}
	if leave := l.forgotten[uint32(number)]; leave != nil {
		if old := o.share.Leaving; old != nil && !o.share.Has(uint16(old.Slot)) {
			o.clearAll(uint16(old.Slot)) // that move was finished before the forgotten one began
		}
		o.share.Leaving = leave // the next leader tells the target
		o.putShare()
		if leave.Step == command.DataLeave_STEP_RELEASE {
			incomplete = append(incomplete, uint16(leave.Slot))
		}
	}
	o.recoverSnapshots(number, l.snapshots)
	o.finish()
	return incomplete
}

func (o *operation) clearAll(slot uint16) {
	for o.clear(slot) {
	}
}

func (o *operation) adoptLayout(number uint32, all Share) (taken []uint16) {
	if !o.share.Spread() {
		o.share = Share{&command.DataShare{Number: number}}
	}
	o.share.Groups, o.share.Dirs = all.Groups, cmp.Or(o.share.Dirs, all.Dirs)
	before := Share{proto.CloneOf(o.share.DataShare)}
	o.setSplits(all.splits(), file.InoRange{To: math.MaxInt64})
	for _, p := range all.Places {
		slot := uint16(p.Slot)
		if isAttempt(p) { // only its two groups take part in it
			p = &command.DataPlace{Slot: p.Slot, Group: p.Group, Epoch: p.Epoch - 1}
		}
		if p.Epoch <= o.share.place(slot).Epoch {
			continue
		}
		had := o.share.Has(slot)
		o.share.setPlace(p)
		if l := o.share.Leaving; l != nil && l.Slot == p.Slot {
			o.share.Leaving = nil
		}
		switch {
		case !o.share.Has(slot):
			o.share.Released++
			o.clearAll(slot)
		case !had:
			taken = append(taken, slot)
		}
	}
	taken = append(taken, o.adoptSplits(before)...)
	o.putShare()
	return taken
}

// adoptSplits deals with the slots whose splits the group did not know before. It deletes its rows of those that belong
// to other groups, and returns those that are its own although their inodes were not.
func (o *operation) adoptSplits(before Share) (taken []uint16) {
	for x := range o.share.splits().All() {
		switch known, _ := before.splits().Find(x.Slot); {
		case known == x:
		case !o.share.Has(x.Slot):
			o.share.Released++
			o.clearAll(x.Slot)
		case !before.Owns(x.To - 1):
			taken = append(taken, x.Slot)
		}
	}
	return taken
}

// Relocate records that a block is on nodes that its row does not name. A lost entry may have moved it there.
func Relocate(tx storage.Tx, id file.BlockID, nodes []dc.NodeID) {
	row, ok := loadBlock(tx, id.Bytes())
	if !ok {
		return
	}
	row.Nodes = nil
	for _, n := range nodes {
		row.Nodes = append(row.Nodes, uint64(n))
		tx.Delete(entryGarbageKey(n, id.Bytes()))
	}
	tx.Set(blockKey(id.Bytes()), encode(row))
}

// BytesIn yields the inode and the length of each extent that lies in one of the blocks, by inode.
func BytesIn(rd storage.Reader, blocks map[file.BlockID]bool) iter.Seq2[file.Ino, int64] {
	return func(yield func(file.Ino, int64) bool) {
		for k, v := range rd.Scan(prefix(key(kindExtent, 0))) {
			if e := loadExtent(k, v); blocks[e.blockID()] && !yield(inoIn(k), e.len) {
				return
			}
		}
	}
}

// Names yields all directory entries that a group stores.
func Names(rd storage.Reader) iter.Seq[*command.DataName] {
	return func(yield func(*command.DataName) bool) {
		for k, v := range rd.Scan(prefix(key(kindDentry, 0))) {
			var d command.DataDentry
			decode("directory entry", v, &d)
			name := bytes.Clone(k[prefixBytes+8:])
			if !yield(&command.DataName{Dir: uint64(inoIn(k)), Name: name, Ino: d.Ino, Type: d.Type}) {
				return
			}
		}
	}
}

package data

import (
	"slices"
	"testing"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func TestAForcedGroupFollowsTheLatestPlacesOfSlots(t *testing.T) {
	const released, taken, floor = 2 * file.MaxGroups, 1, 1 << 50
	stale := file.Ino(released)<<file.SeqBits | 5
	forced, safe := storagetest.New(New()), storagetest.New(New())
	forced.Edit(func(tx storage.Tx) { // from before the files were spread
		tx.Set(inodeKey(stale), encode(&command.DataInode{Ino: uint64(stale), Mode: file.Regular, Nlink: 1}))
		tx.Set(usageKey(), encode(&command.DataUsage{Inodes: 1, Seq: 5}))
	})
	safe.Edit(func(tx storage.Tx) {
		tx.Set(usageKey(), encode(&command.DataUsage{Seq: 1 << 40}))
		tx.Set(shareKey(), encode(&command.DataShare{Number: 1, Groups: 2, Places: []*command.DataPlace{
			{Slot: taken, Group: 0, Epoch: 2}, {Slot: released, Group: 1, Epoch: 2},
		}}))
	})
	layout := MergeLayouts([]storage.GroupState{{Reader: forced.Copy(), Forced: true}, {Reader: safe.Copy()}})
	forced.Edit(func(tx storage.Tx) {
		if got := Recover(tx, 0, layout, floor); !slices.Equal(got, []uint16{taken}) {
			t.Errorf("it takes the slots %v, want %d", got, taken)
		}
	})
	after := forced.Copy()
	own, other := LoadShare(after), LoadShare(safe.Copy())
	for _, slot := range []uint16{0, taken, released} {
		if own.Has(slot) == other.Has(slot) || own.Has(slot) != (layout.GroupOf(slot) == 0) {
			t.Errorf("slot %d: the forced group has it: %v, the other: %v", slot, own.Has(slot), other.Has(slot))
		}
	}
	if _, err := Inode(after, stale); err == nil {
		t.Error("the rows of the released slot are still there")
	}
	if u := loadUsage(after); u.Inodes != 0 || u.Seq <= 1<<40 || own.Groups != 2 {
		t.Errorf("usage %v and %d groups, want no inodes, numbers above the other group's, and 2", u, own.Groups)
	}
}

func TestARelocatedBlockIsNoGarbage(t *testing.T) {
	id, run := file.BlockID{Node: 1, Seq: 1}, storagetest.New(New())
	run.Edit(func(tx storage.Tx) {
		tx.Set(blockKey(id.Bytes()), encode(&command.DataBlock{Refs: 1, Nodes: []uint64{2, 3}}))
		tx.Set(garbageKey(1, id.Bytes()), nil)
		Relocate(tx, id, nodesOf(&command.DataBlock{Nodes: []uint64{1}}))
		if h, _ := Held(tx, id); len(h.Nodes) != 1 || h.Nodes[0] != 1 || h.Refs != 1 || AwaitsDeletion(tx, id.Bytes(), 1) {
			t.Errorf("the block is %+v, want it on node 1 to stay", h)
		}
	})
}

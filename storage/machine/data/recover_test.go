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

func TestAMoveThatItsSourceHasForgottenIsEnded(t *testing.T) {
	const slot = 2 * file.MaxGroups
	ino := file.Ino(slot)<<file.SeqBits | 5
	group := func(share *command.DataShare) *storagetest.Run {
		run := storagetest.New(New())
		run.Edit(func(tx storage.Tx) {
			tx.Set(shareKey(), encode(share))
			tx.Set(inodeKey(ino), encode(&command.DataInode{Ino: uint64(ino), Mode: file.Regular, Nlink: 1}))
		})
		return run
	}
	for _, c := range []struct{ sourceLost, targetForced bool }{{}, {false, true}, {true, false}, {true, true}} {
		source := group(&command.DataShare{Groups: 2})
		if c.sourceLost {
			source = storagetest.New(New())
		}
		target := group(&command.DataShare{Number: 1, Groups: 2, Places: []*command.DataPlace{{Slot: slot, Epoch: 1}}})
		runs := []*storagetest.Run{source, target}
		for range 2 { // as after an interrupted recovery
			all := []storage.GroupState{
				{Reader: source.Copy(), Forced: true}, {Reader: target.Copy(), Forced: c.targetForced},
			}
			layout := MergeLayouts(all)
			for number, run := range runs {
				if all[number].Forced {
					run.Edit(func(tx storage.Tx) { Recover(tx, number, layout, 1) })
				}
			}
		}
		endMove(t, source, target)
		for number, run := range runs {
			rows, want := run.Copy(), (number == 1) == c.sourceLost
			has, stored := LoadShare(rows).Has(slot), len(SlotKeys(rows, slot, "")) > 0
			if has != want || stored != want {
				t.Errorf("%+v: data/%d has the slot: %v, and its rows: %v; want %v", c, number, has, stored, want)
			}
		}
	}
}

// endMove does what a new leader of the source does with a move that has an outcome.
func endMove(t *testing.T, source, target *storagetest.Run) {
	l := LoadShare(source.Copy()).Leaving
	if l == nil {
		return
	}
	arrive := &command.DataArrive{Step: command.DataArrive_STEP_DROP, Slot: l.Slot, Epoch: l.Epoch}
	if l.Step == command.DataLeave_STEP_RELEASE {
		arrive.Step = command.DataArrive_STEP_TAKE
	}
	l.Step = command.DataLeave_STEP_END
	for run, c := range map[*storagetest.Run]*command.DataCommand{
		target: {Version: SpreadVersion, Op: &command.DataCommand_Arrive{Arrive: arrive}},
		source: {Version: SpreadVersion, Op: &command.DataCommand_Leave{Leave: l}},
	} {
		if _, err := run.Apply(encode(c)); err != nil {
			t.Fatalf("the move cannot be ended: %v", err)
		}
	}
}

func TestARelocatedBlockIsNoGarbage(t *testing.T) {
	id, run := file.BlockID{Node: 1, Seq: 1}, storagetest.New(New())
	run.Edit(func(tx storage.Tx) {
		tx.Set(blockKey(id.Bytes()), encode(&command.DataBlock{Refs: 1, Nodes: []uint64{2, 3}}))
		tx.Set(garbageKey(1, id.Bytes()), nil)
		Relocate(tx, id, nodesOf(&command.DataBlock{Nodes: []uint64{1}}))
		if h, _ := Held(tx, id); len(h.Nodes) != 1 || h.Nodes[0] != 1 || h.Refs != 1 ||
			AwaitsDeletion(tx, id.Bytes(), 1) {
			t.Errorf("the block is %+v, want it on node 1 to stay", h)
		}
	})
}

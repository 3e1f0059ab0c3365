package data

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

// groupWith returns a group that stores some inodes, all in the quota of the root.
func groupWith(share *command.DataShare, inos ...file.Ino) *storagetest.Run {
	run := storagetest.New(New())
	run.Edit(func(tx storage.Tx) {
		tx.Set(shareKey(), encode(share))
		counted := &quotaTx{Tx: tx, share: &Share{share}}
		for _, ino := range inos {
			quotas := []*command.DataQuotaNames{{Dir: uint64(file.Root), Names: 1}}
			counted.Set(inodeKey(ino), encode(&command.DataInode{Ino: uint64(ino), Nlink: 1, Quotas: quotas}))
		}
		counted.finish()
	})
	return run
}

func splitOf(parent, slot uint16, from, to file.Ino) file.Split {
	return file.Split{Parent: parent, Slot: slot, InoRange: file.InoRange{From: from, To: to}}
}

func TestAForcedGroupAdoptsTheSplitsThatItHasForgotten(t *testing.T) {
	const moved, splitAgain, stayed = file.Slots, file.Slots + 1, file.Slots + file.MaxGroups
	forced := groupWith(&command.DataShare{Groups: 2}, 3, 4, 5, 6)
	safe := groupWith(&command.DataShare{
		Number: 1, Groups: 2, Places: []*command.DataPlace{{Slot: moved, Group: 1, Epoch: 2}},
		Splits: file.NewSplits(splitOf(0, moved, 3, 5), splitOf(moved, splitAgain, 3, 4), splitOf(0, stayed, 5, 6)),
	}, 3, 4)
	layout := MergeLayouts([]storage.GroupState{{Reader: forced.Copy(), Forced: true}, {Reader: safe.Copy()}})
	forced.Edit(func(tx storage.Tx) {
		if incomplete := Recover(tx, 0, layout, 1); len(incomplete) > 0 {
			t.Errorf("the slots %v count as incomplete", incomplete)
		}
	})
	after := forced.Copy()
	for ino := file.Ino(3); ino <= 6; ino++ {
		_, stored := loadInode(after, ino)
		want := ino >= 5
		if stored != want || LoadShare(after).Owns(ino) != want || (layout.GroupOfInode(ino) == 0) != want {
			t.Errorf("%s: stored %v, owned %v, want %v", ino, stored, LoadShare(after).Owns(ino), want)
		}
	}
	counts := maps.Collect(QuotaCounts(after, file.Root))
	if len(counts) != 2 || counts[0].GetFiles() != 1 || counts[stayed].GetFiles() != 1 {
		t.Errorf("the quota counts are %v, want one file in each slot", counts)
	}
}

func applyArrival(run *storagetest.Run, a *command.DataArrive) error {
	a.Step, a.From, a.Epoch = command.DataArrive_STEP_ROWS, 1, 1
	_, err := run.Apply(encode(&command.DataCommand{Version: SpreadVersion, Op: &command.DataCommand_Arrive{Arrive: a}}))
	return err
}

func TestAPartOfASlotDoesNotReturnToItsUndeletedRows(t *testing.T) {
	run := groupWith(&command.DataShare{
		Groups: 2, Places: []*command.DataPlace{{Group: 1, Epoch: 2}},
		Leaving: &command.DataLeave{Step: command.DataLeave_STEP_RELEASE, To: 1, Epoch: 1},
	}, 3)
	const part = file.Slots + 1
	err := applyArrival(run, &command.DataArrive{Slot: part, Splits: file.NewSplits(splitOf(0, part, 3, 4))})
	if !errors.Is(err, dc.Busy) {
		t.Errorf("got %v, want Busy", err)
	}
}

func TestAnArrivingSlotTakesNoCopyFromASharedBlock(t *testing.T) {
	const part = file.Slots + 1
	id, run := file.BlockID{Node: 1, Seq: 1}, groupWith(&command.DataShare{Groups: 2})
	own := []uint64{1, 2, 3, uint64(file.InBackup)}
	run.Edit(func(tx storage.Tx) {
		tx.Set(blockKey(id.Bytes()), encode(&command.DataBlock{Refs: 1, Nodes: own}))
	})
	err := applyArrival(run, &command.DataArrive{
		Slot: part, Splits: file.NewSplits(splitOf(1, part, file.FirstIno(1)+3, file.FirstIno(1)+4)),
		Blocks: []*command.DataLocation{{Block: id.Bytes(), Nodes: []uint64{4}}},
	})
	if h, _ := Held(run.Copy(), id); err != nil || !slices.Equal(h.Nodes, []dc.NodeID{4, 1, 2, 3}) {
		t.Errorf("the block is on %v, want all four nodes and no backup: %v", h.Nodes, err)
	}
}

func TestAHugeFileStaysInItsSlot(t *testing.T) {
	run := groupWith(&command.DataShare{Groups: 2}, 3, 5)
	run.Edit(func(tx storage.Tx) { tx.Set(inodeKey(4), encode(&command.DataInode{Ino: 4, Allocated: hugeBytes})) })
	split := &command.DataCommand_Split{Split: &command.DataSplit{Weight: 10}}
	for _, want := range []error{nil, nil, dc.Invalid} {
		if _, err := run.Apply(encode(&command.DataCommand{Version: SpreadVersion, Op: split})); !errors.Is(err, want) {
			t.Fatalf("got %v, want %v", err, want)
		}
	}
	if share := LoadShare(run.Copy()); share.SlotOf(3) == 0 || share.SlotOf(4) != 0 || share.SlotOf(5) == 0 {
		t.Errorf("the splits are %v, want inodes 3 and 5 in them", slices.Collect(share.splits().All()))
	}
}

func TestDelegationsDoNotUseUpTheInodeNumbers(t *testing.T) {
	begin := &command.DataDelegate{Begin: true, To: &command.DataDelegation{Id: 1}}
	c := &command.DataCommand{Version: WritebackVersion, Op: &command.DataCommand_Delegate{Delegate: begin}}
	for seq, want := range map[uint64]int{file.MaxDelegatedSeq - 1: 1, file.MaxDelegatedSeq: 0} {
		run := storagetest.New(New())
		run.Edit(func(tx storage.Tx) { tx.Set(usageKey(), encode(&command.DataUsage{Seq: seq})) })
		if _, err := run.Apply(encode(c)); err != nil || len(LoadDelegations(run.Copy())) != want {
			t.Errorf("at %d: got %v, %v; want %d delegations", seq, LoadDelegations(run.Copy()), err, want)
		}
	}
}

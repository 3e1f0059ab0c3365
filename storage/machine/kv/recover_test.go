package kv

import (
	"fmt"
	"slices"
	"testing"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
	"missingos/storage/tuple"
)

var wholeMove = []command.KVMoveStep_Step{
	command.KVMoveStep_LEAVE, command.KVMoveStep_ARRIVE, command.KVMoveStep_FILL, command.KVMoveStep_FREEZE,
	command.KVMoveStep_RELEASE, command.KVMoveStep_ADOPT, command.KVMoveStep_FINISH,
}

// afterSteps gives the groups after so many steps of a move. For -1 they are empty.
func afterSteps(t *testing.T, n int) *twoGroups {
	if n < 0 {
		return &twoGroups{source: storagetest.New(New()), target: storagetest.New(New())}
	}
	g := newTwoGroups(t)
	for _, step := range wholeMove[:n] {
		if err := g.step(step); err != nil {
			t.Fatal(err)
		}
	}
	return g
}

// endMove does what a new leader of the source does.
func (g *twoGroups) endMove() {
	if look(g.source, func(r Rows) { g.move = Outgoing(r) }); g.move == nil {
		return
	}
	err := g.step(command.KVMoveStep_CALL_OFF)
	verdict := command.KVMoveStep_DISCARD
	if g.move.Range.State == command.KVRange_RELEASED {
		verdict = command.KVMoveStep_ADOPT
	}
	for _, step := range []command.KVMoveStep_Step{verdict, command.KVMoveStep_FINISH} {
		if err == nil {
			err = g.step(step)
		}
	}
	if err != nil {
		g.Fatalf("the move cannot be ended: %v", err)
	}
}

func TestExactlyOneGroupServesARangeAfterARecovery(t *testing.T) {
	for source := -1; source <= len(wholeMove); source++ {
		for target := -1; target <= len(wholeMove); target++ {
			for _, both := range []bool{false, true} { // otherwise the group that is further has kept its majority
				if source < 0 && target < 0 {
					continue
				}
				t.Run(fmt.Sprint(source, target, both), func(t *testing.T) { recoverMove(t, source, target, both) })
			}
		}
	}
}

// recoverBoth edits the groups that are forced.
func (g *twoGroups) recoverBoth(source, target bool) {
	all := []storage.GroupState{
		{Reader: g.source.Copy(), Group: 1, Forced: source}, {Reader: g.target.Copy(), Group: 2, Forced: target},
	}
	for i, run := range []*storagetest.Run{g.source, g.target} {
		if all[i].Forced {
			run.Edit(func(tx storage.Tx) { Recover(tx, all[i].Group, all, recoveryFloor) })
		}
	}
}

const recoveryFloor = 1 << 60

func recoverMove(t *testing.T, source, target int, both bool) {
	g := &twoGroups{T: t, source: afterSteps(t, source).source, target: afterSteps(t, target).target}
	runs, sourceForced := []*storagetest.Run{g.source, g.target}, both || source <= target
	for range 2 { // as after an interrupted recovery
		g.recoverBoth(sourceForced, both || target < source)
	}
	g.endMove()
	kept, rows := false, uint64(0)
	for _, run := range runs {
		look(run, func(r Rows) {
			open, _ := Open(r, "", table)
			for _, key := range []string{"a", "z"} {
				if open.Readable("", []byte(key)) == nil && Row(r, table, []byte(key)) != nil {
					kept, rows = kept || key == "z", rows+1
				}
			}
			rows -= open.Record.Rows
			if from := sources(r, table); len(from) > 0 {
				t.Errorf("a range is still arriving from %v", from)
			}
		})
	}
	if rows != 0 {
		t.Errorf("the table's totals are off by %d rows", int64(rows))
	}
	// The row is lost only if the source has given it away, or is lost, and the target has not received it.
	if want := target >= 3 || source >= 0 && (source < 5 || source < 7 && sourceForced); want && !kept {
		t.Error("the row is lost")
	}
	if rights := g.rights(); rights != "rw/" && rights != "/rw" {
		t.Errorf("the rights of source and target are %s, want one group to have all", rights)
	}
	if res := must(t, g.source, put("b", "1")); sourceForced && res.Revision <= recoveryFloor {
		t.Errorf("the next revision is %d, want it above %d", res.Revision, recoveryFloor)
	}
	look(g.source, func(r Rows) {
		if record, _ := Totals(r, table); len(record.Members) != 1 || record.Home != 0 {
			t.Errorf("the home's record is %v, want it to name the member", record)
		}
	})
}

func TestARecoveryEndsARenameThatItsTargetHasForgotten(t *testing.T) {
	for forgotten, wantOpen := range []int{1, 0} {
		g := newTwoGroups(t)
		must(t, g.source, &command.KVLend{
			Target: 2, Rename: &command.KVRename{Table: table, From: []byte("a"), To: []byte("y")},
		})
		g.target.Edit(func(tx storage.Tx) { tx.Set(receiptKey(1, 0), tuple.AppendUint(nil, uint64(forgotten))) })
		g.recoverBoth(true, false)
		look(g.source, func(r Rows) {
			if open := len(slices.Collect(Intents(r))); open != wantOpen || Row(r, table, []byte("a")) == nil {
				t.Errorf("with %d forgotten: %d intents are open, want %d and the old name", forgotten, open, wantOpen)
			}
		})
	}
}

func TestARecoveryRepeatsADropOfWhichOnlyABitIsLeft(t *testing.T) {
	g := afterSteps(t, len(wholeMove))
	must(t, g.target, &command.KVTell{Table: table, Home: 1, Edition: 9, Dropped: true})
	for must(t, g.target, &command.KVSweep{Table: table}).More {
	}
	must(t, g.target, &command.KVFold{Tables: []uint64{table}})
	look(g.target, func(r Rows) {
		if !isFolded(r, table) {
			t.Fatal("the table is not folded")
		}
	})
	g.recoverBoth(true, false)
	look(g.source, func(r Rows) {
		if !TableRecord(r, table).Dropped {
			t.Error("the home that had lost the drop still serves the table")
		}
	})
}

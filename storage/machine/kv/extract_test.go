package kv

import (
	"fmt"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

// extract gives the rows of the table as a restore finds them in the groups 1, 2 and so on, which it leaves unchanged.
func extract(runs ...*storagetest.Run) string {
	var all []storage.GroupState
	var kept []*storagetest.Run
	for i, run := range runs {
		kept = append(kept, storagetest.New(New()))
		kept[i].Edit(func(tx storage.Tx) {
			for k, v := range run.Copy().Scan(storage.Span{}) {
				if NeededFor(table)(k) {
					tx.Set(k, v)
				}
			}
		})
		all = append(all, storage.GroupState{Reader: kept[i].Copy(), Group: dc.GroupID(i + 1)})
	}
	for i, run := range kept {
		run.Edit(func(tx storage.Tx) { Conclude(tx, all[i].Group, table, all) })
		all[i].Reader = run.Copy()
	}
	var rows []string
	for _, g := range all {
		for e := range OwnRows(g, table, OwnRanges(g, table, all)) {
			rows = append(rows, fmt.Sprintf("%d:%s=%s", g.Group, e.Key, e.Row.Value))
		}
	}
	return strings.Join(rows, " ")
}

func (g *twoGroups) steps(names ...string) {
	for _, name := range names {
		if err := g.step(command.KVMoveStep_Step(command.KVMoveStep_Step_value[name])); err != nil {
			g.Fatalf("%s: %v", name, err)
		}
	}
}

func TestAMovingRangeIsExtractedFromOneGroup(t *testing.T) {
	g, want := newTwoGroups(t), "1:a=1 1:z=1"
	for _, step := range []string{"LEAVE", "ARRIVE", "FILL", "FREEZE", "RELEASE", "ADOPT", "FINISH"} {
		if g.steps(step); step == "RELEASE" {
			want = "1:a=1 2:z=1"
		}
		if got := extract(g.source, g.target); got != want {
			t.Errorf("after %s: got %q, want %q", step, got, want)
		}
	}
}

func newSpreadTable(t *testing.T) *twoGroups {
	g := newTwoGroups(t)
	g.steps("LEAVE", "ARRIVE", "FILL", "FREEZE", "RELEASE", "ADOPT", "FINISH")
	return g
}

func TestATransactionIsExtractedWholeOrNotAtAll(t *testing.T) {
	g, prepare := newSpreadTable(t), preparePut("id", "a", "2")
	prepare.Coordinator = 2
	voted := must(t, g.source, prepare)
	if got, want := extract(g.source, g.target), "1:a=1 2:z=1"; got != want {
		t.Errorf("prepared: got %q, want %q", got, want)
	}
	remote := &command.KVPart{Txn: &command.KVTxn{Table: table}, Group: 1, Vote: voted.Votes[0]}
	must(t, g.target, &command.KVDecide{Id: prepare.Id, Parts: append(putPart("z", "2"), remote), Floor: voted.Revision})
	if got, want := extract(g.source, g.target), "1:a=2 2:z=2"; got != want {
		t.Errorf("decided: got %q, want %q", got, want)
	}
	if got := Deciders(g.source.Copy(), table); len(got) != 1 || got[0] != 2 {
		t.Errorf("the deciders are %v, want group 2", got)
	}
}

func TestARenamedRowIsExtractedUnderOneName(t *testing.T) {
	g := newSpreadTable(t)
	lend := &command.KVLend{Rename: &command.KVRename{Table: table, From: []byte("a"), To: []byte("y")}, Target: 2}
	lend.Id = must(t, g.source, lend).Intent.Id
	if got, want := extract(g.source, g.target), "1:a=1 2:z=1"; got != want {
		t.Errorf("prepared: got %q, want %q", got, want)
	}
	must(t, g.target, Landing(g.source.Copy(), 1, lend))
	if got, want := extract(g.source, g.target), "2:y=1 2:z=1"; got != want {
		t.Errorf("landed: got %q, want %q", got, want)
	}
}

package kv

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func putPart(key, value string) []*command.KVPart {
	action := &command.KVAction{Key: []byte(key), Act: &command.KVAction_Put{Put: []byte(value)}}
	return []*command.KVPart{{Txn: &command.KVTxn{Table: table, Then: []*command.KVAction{action}}}}
}

func preparePut(id, key, value string) *command.KVPrepare {
	return &command.KVPrepare{Id: []byte(id), Parts: putPart(key, value)}
}

func finishAt(id string, revision uint64) *command.KVFinish {
	return &command.KVFinish{Outcomes: []*command.KVOutcome{{Id: []byte(id), Revision: revision, Succeeded: true}}}
}

func drawPart(t *rapid.T, row string) *command.KVTxn {
	key := rapid.SampledFrom([][]byte{[]byte(row), []byte(row + "/x"), []byte(row + "2")})
	action := rapid.Custom(func(t *rapid.T) *command.KVAction {
		return &command.KVAction{Key: key.Draw(t, "key"), Act: rapid.SampledFrom([]*command.KVAction{
			{Act: &command.KVAction_Put{Put: []byte("1")}},
			{Act: &command.KVAction_Add{Add: 2}},
			{Act: &command.KVAction_Get{Get: true}},
			{Act: &command.KVAction_Delete{Delete: true}},
			{Act: &command.KVAction_Append{Append: []byte("x")}},
		}).Draw(t, "act").Act}
	})
	actions := rapid.SliceOfN(action, 0, 3)
	return &command.KVTxn{
		Table: table, Then: actions.Draw(t, "then"), Otherwise: actions.Draw(t, "else"),
		Conditions: []*command.KVCondition{{Key: key.Draw(t, "if"), Absent: rapid.Bool().Draw(t, "absent")}},
	}
}

// observed lists what a transaction has answered, and the rows afterwards.
func observed(results []*command.KVResult, runs ...*storagetest.Run) (all []string) {
	for _, res := range results {
		for _, v := range res.GetValues() {
			all = append(all, fmt.Sprintf("sum %s=%s", v.Key, v.Value))
		}
		for _, v := range res.GetReads() {
			all = append(all, fmt.Sprintf("get %s=%s %v", v.Key, v.Value, v.Dir))
		}
	}
	for _, run := range runs {
		look(run, func(r Rows) {
			for e := range scanRecords(r, table, ScanSpec{}) {
				all = append(all, fmt.Sprintf("row %s=%s", e.Key, e.Row.Value))
			}
		})
	}
	slices.Sort(all)
	return all
}

func TestTwoPhasesDoWhatOneCommandDoes(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		one, participant, coordinator := storagetest.New(New()), storagetest.New(New()), storagetest.New(New())
		for n := range byte(6) {
			a, z, id := drawPart(rt, "a"), drawPart(rt, "z"), []byte{n}
			want, err := do(one, &command.KVTxn{
				Table: table, Conditions: slices.Concat(a.Conditions, z.Conditions),
				Then: slices.Concat(a.Then, z.Then), Otherwise: slices.Concat(a.Otherwise, z.Otherwise),
			})
			voted := must(t, participant, &command.KVPrepare{Id: id, Parts: []*command.KVPart{{Txn: a}}})
			parts := []*command.KVPart{{Group: 1, Vote: voted.Votes[0]}, {Txn: z}}
			got := must(t, coordinator, &command.KVDecide{Id: id, Floor: voted.Revision, Parts: parts})
			finish := &command.KVFinish{Outcomes: must(t, coordinator, &command.KVResolve{Ids: [][]byte{id}}).Outcomes}
			must(t, participant, finish, finish)
			if fmt.Sprint(got.Refusal.Err()) != fmt.Sprint(err) || got.Succeeded != want.GetSucceeded() {
				rt.Fatalf("got %v, want %v, %v", got, want, err)
			}
			have := observed(got.Txns, participant, coordinator)
			if want := observed([]*command.KVResult{want}, one); !slices.Equal(have, want) {
				rt.Fatalf("got %q, want %q", have, want)
			}
		}
	})
}

func TestAnAbortedTransactionCannotCommitLater(t *testing.T) {
	run := storagetest.New(New())
	newID := func(ms int64) (id []byte) {
		look(run, func(r Rows) { id = NewTxnID(r, ms, 1) })
		return id
	}
	late := &command.KVDecide{Id: newID(100), Parts: putPart("a", "1")}
	res := must(t, run, &command.KVResolve{Ids: [][]byte{late.Id}}, late)
	if _, written := value(t, run, "a"); written || !errors.Is(res.Refusal.Err(), dc.WrongEpoch) {
		t.Errorf("a late decision: %v", res)
	}
	if late.Id = newID(50); must(t, run, late).Refusal != nil {
		t.Error("a leader whose clock is behind cannot commit")
	}
}

func TestALockedRowIsLeftAlone(t *testing.T) {
	run := storagetest.New(New())
	must(t, run, preparePut("t", "a/x", "1"))
	for _, op := range []command.Message{
		put("a", ""), put("a/y", ""), putPart("a/x", "")[0].Txn, preparePut("u", "a/y", ""),
		&command.KVDecide{Parts: putPart("a", "")}, &command.KVDrop{Table: table, OnlyIfEmpty: true},
	} {
		if res, err := do(run, op); !errors.Is(errors.Join(err, res.GetRefusal().Err()), dc.WrongEpoch) {
			t.Errorf("%T %v: %v, %v", op, op, res, err)
		}
	}
	must(t, run, put("b", ""), finishAt("t", 0), put("a", ""))
}

func TestAFinishWritesAtTheRevisionOfTheDecision(t *testing.T) {
	run := storagetest.New(New())
	must(t, run, &command.KVSetTable{Table: table, HistoryMs: new(int64(1000))}, put("a", "old"))
	floor := must(t, run, preparePut("t", "a", "new")).Revision
	later := must(t, run, put("b", "1"), put("b", "2")).Revision
	if next := must(t, run, finishAt("t", floor+1), put("a", "newer")).Revision; next <= later {
		t.Errorf("the group's revision went from %d to %d", later, next)
	}
	look(run, func(r Rows) {
		for at, want := range map[uint64]string{floor: "old", floor + 1: "new"} {
			got := Row(past{now: r, revision: at}, table, []byte("a"))
			if string(got.Value) != want || got.Revision != at {
				t.Errorf("at %d: %v, want %s", at, got, want)
			}
		}
	})
}

func TestAPrepareReservesQuota(t *testing.T) {
	run := storagetest.New(New())
	quota := &command.KVSetTable{Table: table, Safeguards: &command.SetSafeguards{QuotaBytes: new(uint64(10))}}
	must(t, run, quota, preparePut("t", "a", "12345"))
	if _, err := do(run, put("b", "12345")); !errors.Is(err, dc.OverQuota) {
		t.Errorf("a put beside the intent: %v", err)
	}
	must(t, run, finishAt("t", 0), put("b", "12345"))
}

func TestARangeWithAnIntentIsNotReleased(t *testing.T) {
	g := afterSteps(t, 3)
	must(t, g.source, preparePut("t", "z", "2"), preparePut("u", "a", "2"))
	if err := g.step(command.KVMoveStep_FREEZE); err != nil || g.step(command.KVMoveStep_RELEASE) == nil {
		t.Fatalf("the range must freeze and stay: %v", err)
	}
	must(t, g.source, finishAt("t", 9))
	if got, _ := value(t, g.source, "z"); got != "2" || g.step(command.KVMoveStep_RELEASE) != nil {
		t.Errorf("z is %q, or an intent of another range stops the move", got)
	}
}

func TestAnIntentEndsWhenItsRowsAreGone(t *testing.T) {
	for name, lose := range map[string]func(*twoGroups){
		"drop": func(g *twoGroups) {
			must(t, g.source, &command.KVDrop{Table: table}, &command.KVSweep{Table: table})
		},
		"recovery": func(g *twoGroups) {
			g.target = afterSteps(t, len(wholeMove)).target
			g.recoverBoth(true, false)
		},
	} {
		g := newTwoGroups(t)
		must(t, g.source, preparePut("t", "y", "2"))
		lose(g)
		must(t, g.source, finishAt("t", 9))
		if _, written := value(t, g.source, "y"); written {
			t.Errorf("%s: the row was written", name)
		}
		look(g.source, func(r Rows) {
			for k := range r.Scan(storage.Span{Start: []byte{rowLock}, End: []byte{rowOutcome}}) {
				t.Errorf("%s: %q is left", name, k)
			}
		})
	}
}

func TestTheListOfIntentsIsBounded(t *testing.T) {
	for _, full := range [][]*command.KVIntent{
		slices.Repeat([]*command.KVIntent{{}}, dc.MaxKVPrepared),
		slices.Repeat([]*command.KVIntent{{Tables: slices.Repeat([]uint64{1 << 55}, 1024)}}, 128),
	} {
		run := storagetest.New(New())
		run.Edit(func(tx storage.Tx) { tx.Set(preparedListKey, encode(&command.KVIntents{Intents: full})) })
		if res := must(t, run, preparePut("t", "a", "1")); !errors.Is(res.Refusal.Err(), dc.WrongEpoch) {
			t.Errorf("a prepare beside %d intents: %v", len(full), res)
		}
	}
}

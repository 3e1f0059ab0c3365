package kv

import (
	"errors"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func history(ms int64) *command.KVSetTable { return &command.KVSetTable{Table: table, HistoryMs: &ms} }

func look(run *storagetest.Run, fn func(Rows)) {
	_ = run.View(func(r storage.Reader) error { fn(Unpacked(r)); return nil })
}

var trickyKeys = []string{"a", "a/b", "a/\x00", "a/b/c", "a\x00", "a-b", "b", "b/a", "\xff"}

// picture is all that can be read of the table.
func picture(r Rows) (lines []string) {
	for _, key := range append([]string{""}, trickyKeys...) {
		k := []byte(key)
		lines = append(lines, fmt.Sprint(key, Row(r, table, k), List(r, table, k, nil, 9), List(r, table, nil, k, 2)))
		for _, s := range []ScanSpec{{After: k}, {After: k, Reverse: true}, {Prefix: k}, {From: k, Reverse: true}, {To: k}} {
			line := ""
			for e := range Scan(r, table, s) {
				line += fmt.Sprintf("%q=%s@%d ", e.Key, e.Row.Value, e.Row.Revision)
			}
			lines = append(lines, line)
		}
	}
	return lines
}

func anyChange(t *rapid.T) any {
	key := func() []byte { return []byte(rapid.SampledFrom(trickyKeys).Draw(t, "key")) }
	v := []byte(rapid.SampledFrom([]string{"", "1", "2"}).Draw(t, "value"))
	return rapid.SampledFrom([]any{
		&command.KVPut{Table: table, Key: key(), Data: v, How: command.KVHow_KV_HOW_APPEND},
		&command.KVLoad{Table: table, Rows: []*command.KVPair{{Key: key(), Value: v}, {Key: key()}}},
		&command.KVRemove{Table: table, Key: key(), Dir: len(v) == 0},
		&command.KVMkdir{Table: table, Key: key()},
		&command.KVRename{Table: table, From: key(), To: key()},
		&command.KVSetAttr{Table: table, Key: key(), TtlMs: new(int64(2000))},
		&command.KVTxn{Table: table, Then: []*command.KVAction{{Key: key(), Act: &command.KVAction_Delete{}}, {Key: key(), Act: &command.KVAction_Put{Put: v}}}},
		&command.KVSplit{Table: table, Key: key()},
		&command.KVMerge{Table: table, Key: key()},
		&command.KVExpire{},
	}).Draw(t, "op")
}

func TestThePastIsAsItWasAndChangesLeadToThePresent(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		run, pictures := storagetest.New(New()), map[uint64][]string{}
		must(t, run, put("b", "older than history"), history(15_000))
		mirror, at := map[string]string{"b": "older than history"}, Position{Revision: 2}
		for range 30 {
			run.SetClock(run.Clock() + 1000)
			_, _ = do(run, anyChange(rt))
			look(run, func(r Rows) {
				pictures[loadState(r).Revision], at = picture(r), follow(rt, r, at, mirror)
			})
		}
		look(run, func(r Rows) {
			for revision, want := range pictures {
				if then, err := At(r, "", table, revision); err != nil {
					if revision >= loadTable(r, table).Oldest {
						rt.Fatal(err)
					}
				} else if diff := cmp.Diff(picture(then), want); diff != "" {
					rt.Fatal(revision, diff)
				}
			}
		})
	})
}

// follow brings a mirror up to date, a change a page, and compares it with the table.
func follow(t *rapid.T, r Rows, at Position, mirror map[string]string) Position {
	for more := true; more; {
		changes, next, cut, err := Changes(r, table, at, func([]byte) bool { return true }, 1)
		if at, more = next, cut; err != nil {
			t.Fatal(err)
		}
		for _, c := range changes {
			if _, there := mirror[string(c.Key)]; !there && c.Row == nil {
				t.Fatalf("%q is deleted, and was not there", c.Key)
			}
			if delete(mirror, string(c.Key)); c.Row != nil {
				mirror[string(c.Key)] = string(c.Row.Value)
			}
		}
	}
	want := map[string]string{}
	for e := range Scan(r, table, ScanSpec{}) {
		want[string(e.Key)] = string(e.Row.Value)
	}
	if diff := cmp.Diff(mirror, want); diff != "" {
		t.Fatal(diff)
	}
	return at
}

func TestHistoryLeavesNothingBehind(t *testing.T) {
	for name, end := range map[string][]any{"age": nil, "none": {history(0)}, "drop": {&command.KVDrop{Table: table}}} {
		run := storagetest.New(New())
		must(t, run, history(1000))
		for i := range trimMarks + 10 {
			must(t, run, put(fmt.Sprint(i%7), "x"))
		}
		if must(t, run, end...); name != "none" {
			run.SetClock(run.Clock() + 1000)
		}
		for must(t, run, &command.KVExpire{}).More || name == "drop" && must(t, run, &command.KVSweep{Table: table}).More {
		}
		look(run, func(r Rows) {
			for _, row := range []byte{rowUndo, rowMark, rowExpiry} {
				for k := range r.Scan(under([]byte{row})) {
					t.Fatalf("%s: %q is left", name, k)
				}
			}
			if _, err := At(r, "", table, 5); name != "drop" && !errors.Is(err, dc.Stale) {
				t.Error(name, err)
			}
		})
	}
}

// A load takes short cuts that a transaction does not.
func TestALoadIsItsPuts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := storagetest.New(New()), storagetest.New(New())
		for _, run := range []*storagetest.Run{a, b} { // a range notes which rows transactions join
			_, _ = do(run, &command.KVTxn{Table: table, Conditions: []*command.KVCondition{{Key: []byte("\x00")}, {Key: []byte("\xff")}}})
		}
		for range 6 {
			l, x := &command.KVLoad{Table: table}, &command.KVTxn{Table: table}
			for _, key := range rapid.SliceOfN(rapid.SampledFrom(trickyKeys), 1, 4).Draw(t, "keys") {
				l.Rows, x.Then = append(l.Rows, &command.KVPair{Key: []byte(key)}), append(x.Then, &command.KVAction{Key: []byte(key), Act: &command.KVAction_Put{}})
			}
			_, _ = do(a, l)
			if _, _ = do(b, x); a.Dump() != b.Dump() {
				t.Fatal(cmp.Diff(a.Dump(), b.Dump()))
			}
		}
	})
}

func TestHugeKeysStopNoReplica(t *testing.T) {
	run, key := storagetest.New(New()), make([]byte, 100_000)
	for _, op := range []any{
		&command.KVLoad{Table: table, Rows: []*command.KVPair{{Key: []byte("a")}, {Key: key}}}, &command.KVSetAttr{Table: table, Key: key}, &command.KVMerge{Table: table, Key: key},
		&command.KVTxn{Table: table, Conditions: []*command.KVCondition{{Key: key, Present: true}}}, &command.KVRename{Table: table, From: key, To: key},
	} {
		if res, err := do(run, op); err == nil && (res.Succeeded || res.Revision > 0) {
			t.Errorf("%T is done", op)
		}
	}
}

func TestASmallCommandCannotKeepMuch(t *testing.T) {
	run, load := storagetest.New(New()), &command.KVLoad{Table: table}
	for i := range 9 {
		must(t, run, put(fmt.Sprint(i), string(make([]byte, dc.MaxValueBytes))), history(1000))
		load.Rows = append(load.Rows, &command.KVPair{Key: fmt.Append(nil, i)})
	}
	if _, err := do(run, load); !errors.Is(err, dc.TooLarge) {
		t.Error(err)
	}
}

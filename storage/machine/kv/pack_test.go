package kv

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

// numbered gives keys in the order of their numbers; one row in eight has columns.
func numbered(n int) []byte {
	if n%32 >= 28 {
		return fmt.Appendf(nil, "%04d/\x00%d", n-n%4, n%4)
	}
	return fmt.Appendf(nil, "%04d", n)
}

func loadOf(from, rows, step, valueBytes int) *command.KVLoad {
	c := &command.KVLoad{Table: table, Owner: &command.KVOwner{Uid: uint32(from), Mode: 0o644}}
	for i := range rows {
		c.Pairs = command.AppendPair(c.Pairs, string(numbered(from+i*step)), bytes.Repeat([]byte{byte(i)}, valueBytes*(i%3)))
	}
	return c
}

func count(run *storagetest.Run, kind byte) (n int) {
	_ = run.View(func(r storage.Reader) error {
		for range r.Scan(under([]byte{kind})) {
			n++
		}
		return nil
	})
	return n
}

func anyBulkChange(t *rapid.T, key func() []byte) any {
	switch rapid.IntRange(0, 3).Draw(t, "kind") {
	case 0:
		return loadOf(rapid.IntRange(0, 700).Draw(t, "from"), packRows, rapid.SampledFrom([]int{1, 1, 3, 7}).Draw(t, "step"), rapid.SampledFrom([]int{0, 100, 300}).Draw(t, "bytes"))
	case 1: // leaves packs empty, or with a gap inside
		x, from := &command.KVTxn{Table: table}, rapid.IntRange(0, 700).Draw(t, "from")
		for i := range rapid.IntRange(1, 100).Draw(t, "rows") {
			x.Then = append(x.Then, &command.KVAction{Key: numbered(from + i), Act: &command.KVAction_Delete{}})
		}
		return x
	}
	return rapid.SampledFrom([]any{
		&command.KVPut{Table: table, Key: key(), Data: []byte("+"), How: command.KVHow_KV_HOW_APPEND},
		&command.KVRemove{Table: table, Key: key()},
		&command.KVRemove{Table: table, Key: key(), Dir: true},
		&command.KVRename{Table: table, From: key(), To: key()},
		&command.KVSetAttr{Table: table, Key: key(), TtlMs: new(int64(2000))},
		&command.KVSetTable{Table: table, TtlMs: new(int64(3000))},
		&command.KVSetTable{Table: table, Versions: new(uint32(3))},
		history(15_000),
		&command.KVExpire{},
	}).Draw(t, "op")
}

// seen is all records of a state but packs, and what is read around some keys.
func seen(r Rows, keys ...[]byte) (lines []string) {
	for _, s := range []storage.Span{{End: []byte{rowExtent}}, {Start: []byte{rowExtent + 1}, End: []byte{rowPack}}, under(tablePrefix(table)), {Start: []byte{rowRow + 1}}} {
		for k, v := range r.Scan(s) {
			lines = append(lines, string(k)+"="+string(v))
		}
	}
	for i, k := range keys {
		other := keys[(i+1)%len(keys)]
		lines = append(lines, fmt.Sprint(Row(r, table, k), List(r, table, k, nil, 9), List(r, table, nil, k[:4], 3), Versions(r, table, k)))
		for _, s := range []ScanSpec{{From: k, To: other}, {From: k, To: other, Reverse: true}, {After: k, Reverse: true}, {Prefix: k[:3]}} {
			var line strings.Builder
			for e := range Scan(r, table, s) {
				line.Write(e.Key)
			}
			lines = append(lines, line.String())
		}
	}
	return lines
}

// Commands of version 2 do the same without packs.
func TestNobodySeesPacks(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key := func() []byte {
			k := numbered(rapid.IntRange(0, 800).Draw(t, "key"))
			return k[:rapid.SampledFrom([]int{len(k), 4}).Draw(t, "bytes")]
		}
		runs := map[uint32]*storagetest.Run{2: storagetest.New(New()), 3: storagetest.New(New())}
		for range 12 {
			op, keys, lines := anyBulkChange(t, key), [][]byte{key(), key()}, map[uint32][]string{}
			for version, run := range runs {
				run.SetClock(run.Clock() + 1000)
				res, err := doAs(run, version, op)
				look(run, func(r Rows) { lines[version] = append(seen(r, keys...), fmt.Sprint(res, err)) })
			}
			if !slices.Equal(lines[3], lines[2]) {
				t.Fatal(cmp.Diff(lines[3], lines[2]))
			}
		}
	})
}

func TestPacksLeaveNothingBehind(t *testing.T) {
	const rows = 1000
	load, again := loadOf(0, rows, 1, 100), loadOf(0, rows, 1, 10)
	for name, end := range map[string][]any{"overwritten": {again}, "dropped": {&command.KVDrop{Table: table}, &command.KVSweep{Table: table}}} {
		run := storagetest.New(New())
		if must(t, run, load); count(run, rowRow) > 0 || count(run, rowPack) > rows*110/packBytes+1 {
			t.Fatalf("%d packs, and %d rows beside them", count(run, rowPack), count(run, rowRow))
		}
		if must(t, run, end...); count(run, rowPack) > 2*rows*110/packBytes/packsToStay || name == "dropped" && count(run, rowPack)+count(run, rowExtent) > 0 {
			t.Errorf("%s: %d packs are left, %d extents", name, count(run, rowPack), count(run, rowExtent))
		}
	}
}

func TestEmptiedPacksAreNotAllSearched(t *testing.T) {
	run := storagetest.New(New())
	must(t, run, loadOf(0, 4000, 1, 200))
	before := count(run, rowPack)
	if must(t, run, loadOf(0, 4000, 1, 0)); count(run, rowPack) < before/packsToStay/2 {
		t.Errorf("%d of %d packs stay to end a search", count(run, rowPack), before)
	}
	for from := 0; from < 4000; from += 500 { // and rows can be loaded around them
		x := &command.KVTxn{Table: table}
		for i := range 500 {
			x.Then = append(x.Then, &command.KVAction{Key: numbered(from + i), Act: &command.KVAction_Delete{}})
		}
		must(t, run, x)
	}
	for from := 0; from < 4000; from += packRows {
		must(t, run, loadOf(from, packRows, 1, 10))
	}
	look(run, func(r Rows) {
		for i := range 4000 {
			if Row(r, table, numbered(i)) == nil {
				t.Fatalf("%q is not there", numbered(i))
			}
		}
	})
}

// The pack in the middle has rows of both ranges.
func TestARangeTakesItsRowsOutOfPacks(t *testing.T) {
	source, target := storagetest.New(New()), storagetest.New(New())
	must(t, source, loadOf(0, 200, 1, 100), splitAt("0100", 100), &command.KVJoin{Table: table, Group: 2})
	var tell *command.KVTell
	look(source, func(r Rows) { tell, _ = Telling(r, 1, table) })
	m := must(t, source, &command.KVMoveStep{Step: command.KVMoveStep_LEAVE, Move: &command.KVMove{Table: table, Start: []byte("0100"), Source: 1, Target: 2}}).Move
	step := func(s command.KVMoveStep_Step) *command.KVMoveStep { return &command.KVMoveStep{Step: s, Move: m} }
	fill := step(command.KVMoveStep_FILL)
	_ = source.View(func(r storage.Reader) error { fill.Records, _ = Records(r, m, nil, dc.MiB); return nil })
	source.Events()
	must(t, source, loadOf(200, 100, 1, 100))
	for _, e := range source.Events() {
		touched, _ := e.(Touched)
		for _, k := range touched.Keys {
			_ = source.View(func(r storage.Reader) error { fill.Records = append(fill.Records, Record(r, k)); return nil })
		}
	}
	want := rowsOf(source)
	must(t, target, tell, step(command.KVMoveStep_ARRIVE), fill)
	must(t, source, step(command.KVMoveStep_FREEZE), step(command.KVMoveStep_RELEASE), step(command.KVMoveStep_FINISH), &command.KVPurge{Table: table, Start: m.Start})
	if diff := cmp.Diff([][]string{rowsOf(source), rowsOf(target)}, [][]string{want[:100], want[100:]}); diff != "" || len(want) != 300 {
		t.Error(len(want), diff)
	}
}

func rowsOf(run *storagetest.Run) (rows []string) {
	look(run, func(r Rows) {
		for e := range Scan(r, table, ScanSpec{}) {
			rows = append(rows, fmt.Sprint(e))
		}
	})
	return rows
}

package kv

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/jsonfield"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

var indexStep = &command.KVIndexStep{Table: table}

func jsonIndex(name, field string) *command.KVSetTable {
	return &command.KVSetTable{Table: table, CreateIndex: &command.KVIndexSpec{Name: name, Field: field}}
}

func finishIndexing(t *testing.T, run *storagetest.Run) (steps int) {
	t.Helper()
	for more := true; more; steps++ {
		must(t, run, indexStep)
		look(run, func(r Rows) { more = NeedsIndexStep(loadTable(r, table)) })
	}
	return steps
}

// wantIndexed compares all entries and counts with the stored rows. Indexes must be of whole values.
func wantIndexed(t *testing.T, run *storagetest.Run, entries int) {
	t.Helper()
	var got, want []string
	look(run, func(r Rows) {
		for k := range r.Scan(keysUnder([]byte{rowEntry})) {
			got = append(got, string(k))
		}
		for _, ix := range loadTable(r, table).Indexes {
			for e := range Scan(r, table, ScanSpec{}) {
				values := jsonfield.Path{}.Values(e.Row.Value)
				if ix.Rows--; len(values) == 0 {
					ix.Skipped--
				}
				for _, v := range values {
					want = append(want, string(entryKey(table, ix.Spec.Id, v, rowKey(table, e.Key))))
				}
			}
			if ix.Rows != 0 || ix.Skipped != 0 {
				t.Errorf("the counts are off by %d rows and %d skipped", ix.Rows, ix.Skipped)
			}
		}
	})
	if slices.Sort(want); !slices.Equal(got, want) || len(got) != entries {
		t.Errorf("%d entries are stored, and the rows have %d; want the same %d", len(got), len(want), entries)
	}
}

func loadOfEqual(prefix string, rows int, value string) *command.KVLoad {
	c := &command.KVLoad{Table: table}
	for i := range rows {
		c.Rows = append(c.Rows, &command.KVPair{Key: fmt.Appendf(nil, "%s%04d", prefix, i), Value: []byte(value)})
	}
	return c
}

func TestWritesOnEverySideOfABuild(t *testing.T) {
	run := storagetest.New(New())
	must(t, run, loadOfEqual("k", 2500, "1"), jsonIndex("i", "."), put("k0000", "2"), indexStep,
		put("k1023", "3"), put("k1024", "no JSON"), put("k0001", "no JSON"), put("z/column", "[4,5]"),
		&command.KVRename{Table: table, From: []byte("k2499"), To: []byte("a")},
		&command.KVRename{Table: table, From: []byte("k0002"), To: []byte("k2000")},
		&command.KVRename{Table: table, From: []byte("z"), To: []byte("y")})
	look(run, func(r Rows) {
		open, _ := Open(r, "", table)
		if _, err := open.ReadyIndex("", "i"); !errors.Is(err, dc.Busy) {
			t.Errorf("during the build: %v", err)
		}
	})
	finishIndexing(t, run)
	wantIndexed(t, run, 2499)

	must(t, run, &command.KVSetTable{Table: table, DropIndex: new("i")}, indexStep, jsonIndex("i", "."), put("a", ""))
	finishIndexing(t, run)
	wantIndexed(t, run, 2498)

	must(t, run, &command.KVDrop{Table: table})
	for more := true; more; {
		more = must(t, run, &command.KVSweep{Table: table}).More
	}
	wantIndexed(t, run, 0)
}

func TestRefusedDefinitionsOfIndexes(t *testing.T) {
	run := storagetest.New(New())
	refused := func(c *command.KVSetTable, want dc.Kind) {
		if _, err := do(run, c); !errors.Is(err, want) {
			t.Errorf("%v: got %v, want %v", c, err, want)
		}
	}
	refused(jsonIndex("..", ".a"), dc.Invalid)
	refused(jsonIndex("a/b", ".a"), dc.Invalid)
	refused(jsonIndex("a", ""), dc.Invalid)
	refused(&command.KVSetTable{Table: table, DropIndex: new("a")}, dc.NotFound)
	for i := range dc.MaxKVIndexes {
		must(t, run, jsonIndex(fmt.Sprint(i), ".a"), jsonIndex("0", ".a"))
	}
	refused(jsonIndex("0", ".b"), dc.Exists)
	refused(jsonIndex("a", ".a"), dc.TooLarge)
}

func TestArraysCountTowardsTheSizeOfACommand(t *testing.T) {
	array, dir := "[0", strings.Repeat(strings.Repeat("z", 249)+"/", 16)
	for i := 1; i < dc.MaxKVIndexValues; i++ {
		array += fmt.Sprint(",", i)
	}
	g := newTwoGroups(t)
	must(t, g.source, loadOfEqual(dir, 3, array+"]"), jsonIndex("i", "."))
	if steps := finishIndexing(t, g.source); steps != 3 {
		t.Errorf("3 MiB of entries were built in %d steps", steps)
	}
	if _, err := do(g.source, loadOfEqual(dir, 70, array+"]")); !errors.Is(err, dc.TooLarge) {
		t.Errorf("a load of 70 MiB of entries: %v", err)
	}
	rename := &command.KVRename{Table: table, From: []byte("d"), To: []byte(dir + "d")}
	land := &command.KVLand{Source: 2, Dir: true, Intent: &command.KVLend{Id: 1, Rename: rename}}
	for _, p := range loadOfEqual("/", 70, array+"]").Rows {
		land.Rows = append(land.Rows, &command.KVPair{Key: p.Key, Value: encode(&command.KVRow{Value: p.Value})})
	}
	if receipt := must(t, g.source, land).Receipt; receipt.Kind != uint32(dc.TooLarge) {
		t.Errorf("a rename from another group with as many: %v", receipt)
	}
	var tell *command.KVTell
	look(g.source, func(r Rows) { tell, _ = Telling(r, 1, table) })
	must(t, g.target, tell)
	for _, step := range strings.Fields("LEAVE ARRIVE FILL FILL FREEZE RELEASE ADOPT FINISH") {
		if err := g.step(command.KVMoveStep_Step(command.KVMoveStep_Step_value[step])); err != nil {
			t.Fatal(err)
		}
	}
	wantIndexed(t, g.target, 1+3*dc.MaxKVIndexValues)
	for left := 2; left >= 0; left-- {
		must(t, g.source, &command.KVPurge{Table: table, Start: []byte("m")})
		wantIndexed(t, g.source, 1+left*dc.MaxKVIndexValues)
	}
}

func TestOneCommandQueuesMoreKeysThanFitIntoARecord(t *testing.T) {
	const rows = 600
	run, long := storagetest.New(New()), strings.Repeat(strings.Repeat("z", 249)+"/", 16)
	index := &command.KVSetTable{Table: table, CreateIndex: &command.KVIndexSpec{Name: "i", Text: true}}
	must(t, run, index, loadOfEqual("d/", rows, "word"),
		&command.KVRename{Table: table, From: []byte("d"), To: []byte(long + "d")})
	var x TextIndex
	look(run, func(r Rows) {
		open, _ := Open(r, "", table)
		x = open.Texts()[0]
		if keys := slices.Collect(x.PendingKeys()); len(keys) != 3*rows {
			t.Errorf("%d keys are queued, want %d", len(keys), 3*rows)
		}
	})
	must(t, run, &command.KVTextUpdate{Table: table, Index: x.Spec.Id, Taken: x.Pending()})
	look(run, func(r Rows) {
		for k := range r.Scan(keysUnder([]byte{rowTextQueue})) {
			t.Errorf("record %q of the queue is left", k)
		}
	})
}

func TestReplacedValuesCountTowardsTheSizeOfACommand(t *testing.T) {
	run, large := storagetest.New(New()), strings.Repeat("x", dc.MaxValueBytes)
	load, txn := loadOfEqual("k", dc.MaxKVIndexWriteBytes/dc.MaxValueBytes+1, "1"), &command.KVTxn{Table: table}
	for _, p := range load.Rows {
		must(t, run, put(string(p.Key), large))
		txn.Then = append(txn.Then, &command.KVAction{Key: p.Key, Act: &command.KVAction_Delete{Delete: true}})
	}
	must(t, run, jsonIndex("i", "."))
	for _, c := range []proto.Message{load, txn} {
		if _, err := do(run, c); !errors.Is(err, dc.TooLarge) {
			t.Errorf("%T: got %v, want %v", c, err, dc.TooLarge)
		}
	}
	must(t, run, &command.KVSetTable{Table: table, DropIndex: new("i")}, load)
}

func TestAValueIsNotParsedForEachActionOnIt(t *testing.T) {
	const elements, actions = 2000, 100
	run, txn := storagetest.New(New()), &command.KVTxn{Table: table}
	must(t, run, jsonIndex("i", "."), put("k", "[0"+strings.Repeat(",12", elements)+"]"))
	action := &command.KVAction{Key: []byte("k"), Act: &command.KVAction_Append{Append: []byte(" ")}}
	txn.Then = slices.Repeat([]*command.KVAction{action}, actions)
	if n := testing.AllocsPerRun(1, func() { must(t, run, txn) }); n > elements*actions/2 {
		t.Errorf("%.0f allocations", n)
	}
	wantIndexed(t, run, 2)
}

package kv

import (
	"errors"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func createUniqueN() *command.KVSetTable {
	return &command.KVSetTable{Table: table, CreateIndex: &command.KVIndexSpec{Name: "n", Field: ".n", Unique: true}}
}

func TestAVerdictHoldsOnlyForItsValuesAndEpoch(t *testing.T) {
	run := storagetest.New(New())
	must(t, run, createUniqueN(), &command.KVJoin{Table: table, Group: 9})
	checked := func(key, value string) *command.KVCommand {
		c := Command(Version, put(key, value))
		_ = run.View(func(r storage.Reader) error {
			c.Verdicts = append(c.Verdicts, UniqueChecks(r, 0, encode(c))[0].Verdict(nil))
			return nil
		})
		return c
	}
	apply := func(c *command.KVCommand, want error) {
		t.Helper()
		if _, err := run.Apply(encode(c)); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	first, second, late := checked("a", `{"n":1}`), checked("b", `{"n":1}`), checked("c", `{"n":2}`)
	apply(first, nil)
	apply(second, dc.Exists)
	second.GetPut().Data = []byte(`{"n":3}`)
	apply(second, dc.WrongEpoch)
	must(t, run, &command.KVUniqueStep{Table: table})
	apply(late, dc.WrongEpoch)
}

func TestADuplicateIsNotLeftHalfWrittenDuringABuild(t *testing.T) {
	run := storagetest.New(New())
	must(t, run, put("a", `{"n":1}`), put("b", `{"n":1}`), put("c", `{"n":2}`))
	must(t, run, createUniqueN(), &command.KVIndexStep{Table: table}, put("c", "{"), put("a", `{"n":1,"more":2}`))
	if _, err := do(run, put("a", "{")); !errors.Is(err, dc.Exists) {
		t.Errorf("got %v, want dc.Exists", err)
	}
}

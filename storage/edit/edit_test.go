package edit

import (
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"missingos/storage"
)

func TestEachVisitsEveryImportedRowOnceInBoundedEntries(t *testing.T) {
	const rows = 2*pageRows + 1
	dir, at := filepath.Join(t.TempDir(), "shard"), storage.Mark{Index: 7, Term: 3}
	err := storage.Import(t.Context(), dir, at, 5000, func(put func([]byte, byte, []byte) error) (err error) {
		for i := 0; i < rows && err == nil; i++ {
			err = put(fmt.Appendf(nil, "row%05d", i), 0, []byte("a"))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	e, err := Open(dir, 1000)
	if err != nil {
		t.Fatal(err)
	}
	e.Each(storage.Span{}, func(tx storage.Tx, key, value []byte) { tx.Set(key, append(value, 'b')) })
	if err := e.Close(); err != nil {
		t.Fatal(err)
	}

	if e, err = Open(dir, 1000); err != nil {
		t.Fatal(err)
	}
	if got, want := e.Shard.Durable(), (storage.Mark{Index: 10, Term: 3}); got != want || e.Shard.Clock() != 5000 {
		t.Errorf("the shard is at %v and time %d, want %v and 5000", got, e.Shard.Clock(), want)
	}
	changed := 0
	e.View(func(r storage.Reader) {
		for _, value := range r.Scan(storage.Span{}) {
			if string(value) == "ab" {
				changed++
			}
		}
	})
	if changed != rows {
		t.Errorf("%d rows were changed once, want %d", changed, rows)
	}
	failure := errors.New("refused")
	e.Repeat(func(storage.Tx) bool { e.Fail(failure); return true })
	if err := e.Close(); !errors.Is(err, failure) {
		t.Errorf("got %v, want the failure of the change", err)
	}
}

func TestImportReturnsTheErrorOfItsSourceAndRefusesDisorder(t *testing.T) {
	failure := errors.New("the source broke")
	load := func(rows storage.RowSource) error {
		return storage.Import(t.Context(), filepath.Join(t.TempDir(), "shard"), storage.Mark{Index: 1, Term: 1}, 0,
			rows)
	}
	if err := load(func(func([]byte, byte, []byte) error) error { return failure }); err != failure {
		t.Errorf("got %v, want %v", err, failure)
	}
	err := load(func(put func([]byte, byte, []byte) error) (err error) {
		for err == nil { // until the import stops it
			err = put([]byte("same"), 0, []byte(rand.Text()))
		}
		return err
	})
	if err == nil {
		t.Error("rows that are out of order were imported")
	}
}

package idset_test

import (
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"missingos/storage"
	"missingos/storage/machine/internal/idset"
	"missingos/storage/storagetest"
)

func TestTheSetHasWhatWasAdded(t *testing.T) {
	ids := rapid.OneOf(rapid.Uint64Range(0, 20), rapid.Uint64Range(4080, 4110), rapid.Uint64())
	rapid.Check(t, func(t *rapid.T) {
		run, prefix, added := storagetest.New(nil), []byte("Y"), map[uint64]bool{}
		run.Edit(func(tx storage.Tx) {
			tx.Set(prefix, []byte{0xff}) // a row of the caller
			for _, id := range rapid.SliceOf(ids).Draw(t, "added") {
				idset.Add(tx, prefix, id)
				added[id] = true
			}
		})
		rows := run.Copy()
		if got, want := slices.Collect(idset.All(rows, prefix)), slices.Sorted(maps.Keys(added)); !slices.Equal(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
		for _, id := range append(rapid.SliceOf(ids).Draw(t, "asked"), slices.Sorted(maps.Keys(added))...) {
			if got := idset.Has(rows, prefix, id); got != added[id] {
				t.Fatalf("Has(%d) is %v", id, got)
			}
		}
	})
}

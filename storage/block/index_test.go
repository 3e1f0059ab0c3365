package block

import (
	"bytes"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"missingos/srv/dc/file"
)

func entriesOf(m map[file.BlockID]place) (all []entry) {
	for _, id := range slices.SortedFunc(maps.Keys(m), file.BlockID.Compare) {
		all = append(all, entry{id, m[id]})
	}
	return all
}

func TestTheIndexActsAsASortedMapAndItsSnapshotsDoNotChange(t *testing.T) {
	r, x, model := rand.New(rand.NewPCG(1, 1)), &index{}, map[file.BlockID]place{}
	anyID := func() file.BlockID {
		return file.BlockID{Node: r.Uint32N(3), Boot: r.Uint32N(3), Seq: r.Uint64N(256) << 56}
	}
	snapshots := map[*index][]entry{}
	for _, putsOfTen := range []int{9, 5, 0, 1, 10} {
		for i := range 30_000 {
			e := entry{id: anyID()}
			if got, ok := x.get(e.id); got != model[e.id] || ok != (got != place{}) {
				t.Fatalf("%v is at %v, want %v", e.id, got, model[e.id])
			}
			delete(model, e.id)
			if r.IntN(10) < putsOfTen {
				e.place = place{segment: 1, page: r.Uint32()}
				model[e.id] = e.place
			}
			x.apply(e)
			if i%1000 == 0 {
				snapshots[x.snapshot()] = entriesOf(model)
			}
		}
	}
	for x, want := range snapshots {
		if !slices.Equal(slices.Collect(x.all()), want) || x.count != len(want) {
			t.Fatalf("a snapshot of %d entries has changed", len(want))
		}
		after := anyID()
		want = slices.DeleteFunc(want, func(e entry) bool { return e.id.Compare(after) <= 0 })
		same := func(id file.BlockID, e entry) bool { return id == e.id }
		got := mergeIDs(300, x.after(after), x.after(after))
		if !slices.EqualFunc(got, want[:min(300, len(want))], same) {
			t.Fatalf("wrong page after %v", after)
		}
	}
}

func encoded(x *index, ends segmentEnds) (all []byte) {
	_, _ = encodeIndex(1, x, ends, func(b []byte) error { all = append(all, b...); return nil })
	return all
}

func TestAnIndexOfSeveralPiecesIsReadBack(t *testing.T) {
	x, ends := &index{}, segmentEnds{1: 4096, 9: 1 << 33}
	for i := range uint32(indexPieceBytes/entryBytes + 1000) {
		x.apply(entry{file.BlockID{Seq: uint64(i)}, place{1, i, shape{i + 2, i + 1}}})
	}
	f, err := decodeIndex(1, bytes.NewReader(encoded(x, ends)))
	check(t, err)
	if f.unsorted || !maps.Equal(f.ends, ends) || !slices.Equal(slices.Collect(f.index.all()), slices.Collect(x.all())) {
		t.Error("it differs")
	}
}

func FuzzIndexFile(f *testing.F) {
	x := &index{}
	x.appendLeaf([]entry{{id: file.BlockID{Seq: 2}}, {id: file.BlockID{Seq: 1}}})
	seed := encoded(x, segmentEnds{1: 4096})
	f.Add(seed[:len(seed)-crc32.Size])
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := decodeIndex(1, bytes.NewReader(le.AppendUint32(slices.Clip(b), crc32.Checksum(b, castagnoli))))
		if err != nil {
			return
		}
		for e := range got.index.all() {
			if _, ok := got.index.get(e.id); !ok {
				t.Errorf("%v is listed but not found", e.id)
			}
		}
	})
}

func FuzzJournal(f *testing.F) {
	first, tail := encodeBatch(journalTail{}, 1, segmentEnds{1: 4096}, make([]entry, 2))
	second, _ := encodeBatch(tail, 2, nil, nil)
	f.Add(second)
	f.Fuzz(func(t *testing.T, rest []byte) {
		b := slices.Concat(first, rest)
		if batches, _, tail := decodeJournal(b, journalTail{}); len(batches) == 0 || tail.offset > int64(len(b)) {
			t.Errorf("%d batches in %d of %d bytes", len(batches), tail.offset, len(b))
		}
	})
}

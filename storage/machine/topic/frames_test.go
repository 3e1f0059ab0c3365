package topic

import (
	"bytes"
	"slices"
	"testing"

	"missingos/storage"
	"missingos/storage/segment"
)

type framesTx struct {
	storage.Tx
	payloads [][]byte
}

func (tx *framesTx) Append(_ segment.ID, parts ...[]byte) uint64 {
	tx.payloads = append(tx.payloads, slices.Concat(parts...))
	return 0
}

func TestARecordThatLacksAFrameIsLeftOut(t *testing.T) {
	tx := &framesTx{}
	batches := [][]byte{bytes.Repeat([]byte{1}, 3*splitBytes), bytes.Repeat([]byte{2}, 2*splitBytes+1), {0}}
	for offset, b := range batches {
		(&step{Tx: tx}).appendFrames(segment.ID{}, uint64(offset), 7, b)
	}
	frames := []int{0b111, 0b111000, 0b1000000} // of each record
	for kept := range 1 << len(tx.payloads) {
		var got, want []uint64
		var j joiner
		for i, payload := range tx.payloads {
			if r := (Record{}); kept>>i&1 == 1 && j.add(&r, payload) {
				if got = append(got, r.Offset); !bytes.Equal(r.Batch, batches[r.Offset]) {
					t.Fatalf("frames %b: record %d has changed", kept, r.Offset)
				}
			}
		}
		for offset, own := range frames {
			if kept&own == own {
				want = append(want, uint64(offset))
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("frames %b: got records %v, want %v", kept, got, want)
		}
	}
}

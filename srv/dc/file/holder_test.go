package file

import (
	"testing"

	"missingos/srv/dc"
)

func TestEntriesAndIDsOfPiecesDecodeToWhatTheyName(t *testing.T) {
	block := BlockID{Node: 1<<24 - 1, Boot: 2, Seq: 3}
	for code := range Code(len(codeShapes)) {
		for i := range code.Pieces() {
			h := Holder{Node: 1<<32 - 2, Code: code, Index: i, BlockBytes: dc.MaxBlockBytes}
			record := h.Record(block)
			c, index := record.Piece()
			if HolderOf(h.Entry()) != h || record.Whole() != block || c != code || index != i {
				t.Errorf("%v has the entry of %v, and the id %s", h, HolderOf(h.Entry()), record)
			}
		}
	}
	for _, entry := range []dc.NodeID{7, InBackup, 1<<64 - 1, 0x9f<<32 | 1<<60, 0x90 << 32} {
		if got := HolderOf(entry); got != (Holder{Node: entry}) || got.Record(block) != block {
			t.Errorf("%x is taken for %v", uint64(entry), got)
		}
	}
}

func TestSpareCountsEachPieceAndNodeOnce(t *testing.T) {
	piece := func(code Code, index int, n dc.NodeID) dc.NodeID { return Holder{n, code, index, dc.MiB}.Entry() }
	a, b, c := piece(1, 0, 1), piece(1, 1, 2), piece(1, 2, 3) // of 2+2
	for i, x := range []struct {
		entries []dc.NodeID
		want    int
	}{
		{nil, -1},
		{[]dc.NodeID{1, 2, 3}, 2},
		{[]dc.NodeID{a, b, c, piece(1, 3, 4)}, 2},
		{[]dc.NodeID{a, b, c, piece(1, 3, 3)}, 1},
		{[]dc.NodeID{a, piece(1, 0, 2)}, -1},
		{[]dc.NodeID{a, piece(1, 1, 1)}, 0},
		{[]dc.NodeID{a, piece(2, 1, 2), piece(2, 2, 3)}, -1},
		{[]dc.NodeID{a, 5}, 0},
	} {
		if got := Spare(x.entries); got != x.want {
			t.Errorf("case %d: got %d, want %d", i, got, x.want)
		}
	}
}

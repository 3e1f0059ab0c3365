package file

import (
	"testing"

	"pgregory.net/rapid"
)

func TestContentAfterCommitsIsRightWithinItsPage(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c, want := &Content{From: 10, To: 50}, [80]Extent{}
		for seq := range uint64(20) {
			p := Piece{Off: rapid.Int64Range(0, 60).Draw(t, "off"), Len: rapid.Int64Range(1, 20).Draw(t, "len"), BlockOff: 100}
			if !rapid.Bool().Draw(t, "hole") {
				p.Block.Seq = seq + 1
			}
			for i := range p.Len {
				if want[p.Off+i] = (Extent{}); !p.Block.IsZero() {
					want[p.Off+i] = Extent{Block: p.Block, BlockOff: p.BlockOff + i}
				}
			}
			c = c.After(&Commit{Pieces: []Piece{p}}, Attr{Version: seq + 1})
		}
		var got [80]Extent
		for _, e := range c.Extents {
			for i := range e.Len {
				got[e.Off+i] = Extent{Block: e.Block, BlockOff: e.BlockOff + i}
			}
		}
		for at := c.From; at < c.To; at++ {
			if got[at].Block != want[at].Block || got[at].BlockOff != want[at].BlockOff {
				t.Fatalf("byte %d: got %v, want %v", at, got[at], want[at])
			}
		}
	})
}

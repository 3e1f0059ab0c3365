package writes

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"

	"missingos/srv/dc"
)

func TestOnlyTheLastPartialPageOfAStreamIsHeldBack(t *testing.T) {
	page := int64(os.Getpagesize())
	for name, tt := range map[string]struct {
		writes [][2]int64 // from, to
		held   int64
	}{
		"nothing":                  {nil, 0},
		"whole pages":              {[][2]int64{{0, 2 * page}}, 0},
		"odd writes":               {[][2]int64{{0, page + 7}, {page + 7, 3*page + 9}}, 9},
		"just past a block":        {[][2]int64{{0, dc.MaxBlockBytes}, {dc.MaxBlockBytes, dc.MaxBlockBytes + 5}}, 5},
		"a header is written last": {[][2]int64{{0, 3*page + 9}, {0, 8}}, 0},
	} {
		var dirty, flushing buffer
		var want []byte
		random := rand.NewChaCha8([32]byte{})
		for _, w := range tt.writes {
			want = append(want, make([]byte, max(0, w[1]-int64(len(want))))...)
			_, _ = random.Read(want[w[0]:w[1]])
			dirty.write(w[0], want[w[0]:w[1]])
		}
		flushing.takeWholePages(&dirty)
		if taken := int64(len(want)) - tt.held; dirty.bytes != tt.held || flushing.bytes != taken || flushing.end() != taken {
			t.Errorf("%s: %d bytes held back, %d taken up to %d", name, dirty.bytes, flushing.bytes, flushing.end())
		}
		got := make([]byte, len(want))
		View{runs: append(flushing.runs, dirty.runs...)}.Overlay(0, got)
		if !bytes.Equal(got, want) {
			t.Errorf("%s: the bytes have changed", name)
		}
	}
}

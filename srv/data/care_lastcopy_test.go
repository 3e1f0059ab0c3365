package data_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestASearchForLastCopiesGoesOnOverManyCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 2000
		missing := hollowID(blocks - 1) // on node 2, whatever its row says
		h := hollow(t, 3, blocks, datatest.HollowConfig{
			Have: func(ctx context.Context, _ dc.NodeID, _ []file.BlockID) error { return sleepOrEnd(ctx, time.Second) },
			Lost: func(n dc.NodeID, id file.BlockID) bool { return n == 2 && id == missing },
		}, on(1, 2, 3))
		time.Sleep(time.Second)
		expect := func(block string, calls int, unusable ...uint64) {
			t.Helper()
			for call := 1; call <= calls; call++ {
				r, err := h.LastCopy(1, unusable...)
				if err != nil || r.Done != (call == calls) || r.Done && r.Block != block {
					t.Fatalf("call %d: %v, %v; want %q after %d", call, r, err, block, calls)
				}
			}
		}
		expect(missing.String(), 4, 3)
		expect("", 4)
		late := hollowID(blocks)
		if err := h.Commit(1, func(int) (file.BlockID, []dc.NodeID) { return late, []dc.NodeID{1} }); err != nil {
			t.Fatal(err)
		}
		expect(late.String(), 1)
	})
}

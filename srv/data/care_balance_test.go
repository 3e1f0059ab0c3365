package data_test

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// Node 3 is the emptiest, but has every block already. Node 4 can take blocks only from node 1, in its own zone.
func TestBalancingPassesOverWhatCannotMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 1000
		cfg := datatest.HollowConfig{FetchOne: func(_ dc.NodeID, b file.Fetch) error {
			if b.Block.Seq%50 == 0 {
				return dc.Corrupt
			}
			return nil
		}}
		for i, room := range []int64{900, 1100, 100_000, 500} {
			m := datatest.HollowMember(dc.NodeID(i + 1))
			m.Zone, m.Store.Free = "abca"[i:i+1], room*datatest.HollowBlockBytes
			cfg.Members = append(cfg.Members, m)
		}
		h := hollow(t, 0, blocks, cfg, func(i int) []dc.NodeID {
			if i < 200 {
				return []dc.NodeID{4, 2, 3}
			}
			return []dc.NodeID{1, 2, 3}
		})
		time.Sleep(90 * time.Second)
		// After the moves a look starts a count, which it may or may not show. The next look comes after that count.
		h.Status()
		time.Sleep(time.Second)
		if held, st := left(h, blocks, 4), h.Status(); held < 270 || st.Failed == 0 || st.Doing != "" {
			t.Errorf("node 4 has %d blocks, want the mean share; %v", held, st)
		}
	})
}

// Under writes, each look at the status starts a count.
func TestCountingDoesNotHoldBalancingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 400
		cfg := datatest.HollowConfig{Rate: 2 * datatest.HollowBlockBytes}
		for n := range dc.NodeID(4) {
			m := datatest.HollowMember(n + 1)
			m.Store.Free = 2 * blocks * datatest.HollowBlockBytes
			cfg.Members = append(cfg.Members, m)
		}
		h := hollow(t, 0, blocks, cfg, on(1, 2, 3))
		for left(h, blocks, 4) == 0 {
			time.Sleep(time.Second)
		}
		for i := range 200 {
			err := h.Commit(1, func(int) (file.BlockID, []dc.NodeID) { return hollowID(blocks + i), on(1, 2, 3)(i) })
			if err != nil {
				t.Fatal(err)
			}
			h.Status()
			time.Sleep(300 * time.Millisecond)
		}
		if moved := h.Status().Done; moved < 100 {
			t.Errorf("%d blocks have moved in a minute, want about 120", moved)
		}
	})
}

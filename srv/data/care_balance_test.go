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
		if held, st := left(h, blocks, 4), h.Status(); held < 270 || st.Failed == 0 || st.Doing != "" {
			t.Errorf("node 4 has %d blocks, want the mean share; %v", held, st)
		}
	})
}

package data_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestARepairSaysWhatIsLeftAndWhenItStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 20
		var mended atomic.Bool
		fetch := func(context.Context, dc.NodeID, []file.Fetch) error {
			if !mended.Load() {
				return dc.Unavailable
			}
			return nil
		}
		h := hollow(t, 4, blocks, datatest.HollowConfig{Fetch: fetch}, on(1, 2, 3))
		time.Sleep(10 * time.Minute)
		h.Say(dead(1))
		time.Sleep(5 * time.Minute)
		st := h.Status()
		stalled := time.Duration(st.StalledMs) * time.Millisecond
		if stalled.Round(time.Minute) != 5*time.Minute || st.LeftBytes != blocks*datatest.HollowBlockBytes {
			t.Errorf("after five minutes of failures: %v", st)
		}
		mended.Store(true)
		time.Sleep(5 * time.Minute)
		if st := h.Status(); st.StalledMs != 0 || st.LeftBytes != 0 {
			t.Errorf("after the repair: %v", st)
		}
	})
}

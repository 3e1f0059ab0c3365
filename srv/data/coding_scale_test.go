package data_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
)

// codedHollow is hollow with the code 4+2.
func codedHollow(t *testing.T, n, blocks int, cfg datatest.HollowConfig, place func(int) []dc.NodeID) *datatest.Hollow {
	for i := range n {
		cfg.Members = append(cfg.Members, datatest.HollowMember(dc.NodeID(i+1)))
	}
	h := datatest.NewHollow(cfg)
	t.Cleanup(h.Group.Close)
	if err := h.Code(codeOf("4+2")); err != nil {
		t.Fatal(err)
	}
	if err := h.Commit(blocks, func(i int) (file.BlockID, []dc.NodeID) { return hollowID(i), place(i) }); err != nil {
		t.Fatal(err)
	}
	h.Elect()
	return h
}

func piecesOn(nodes ...dc.NodeID) (entries []dc.NodeID) {
	for i, n := range nodes {
		h := file.Holder{Node: n, Code: codeOf("4+2"), Index: i, BlockBytes: dc.MaxBlockBytes}
		entries = append(entries, h.Entry())
	}
	return entries
}

func countCoded(h *datatest.Hollow, blocks int) (n int) {
	for i := range blocks {
		if file.Coded(h.Holders(hollowID(i))) {
			n++
		}
	}
	return n
}

func TestBlocksWithNoPieceToSpareAreRebuiltFirstAndWithinTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks, urgent, seconds = 300, 10, 20
		var log fetchLog
		cfg := datatest.HollowConfig{Rate: 4 * dc.MiB, Fetch: log.fetch}
		h := codedHollow(t, 12, blocks, cfg, func(i int) []dc.NodeID {
			if i >= blocks-urgent {
				return piecesOn(1, 2, 3, 4, 5, 6)
			}
			return piecesOn(1, 7, 3, 4, 5, 6)
		})
		time.Sleep(time.Second)
		h.Say(dead(1))
		h.Say(dead(2))
		time.Sleep(seconds * time.Second)
		rebuilt := log.all()
		if most := 5 * seconds; len(rebuilt) < urgent || len(rebuilt) > most { // five nodes send four pieces a second
			t.Fatalf("%d pieces were rebuilt, want %d to %d", len(rebuilt), urgent, most)
		}
		early := 0
		for _, c := range rebuilt[:min(len(rebuilt), urgent+5)] { // each lane may start before all blocks are queued
			if c.block.Seq > blocks-urgent {
				early++
			}
		}
		if early < urgent {
			t.Errorf("%d of the %d urgent blocks were among the first", early, urgent)
		}
	})
}

func TestASingleCopyIsCodedWithoutFurtherCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := datatest.HollowConfig{FetchOne: func(_ dc.NodeID, f file.Fetch) error {
			if f.Block == f.Block.Whole() && f.Deliver == nil {
				t.Errorf("block %s is copied", f.Block)
			}
			return nil
		}}
		h := codedHollow(t, 6, 50, cfg, on(3))
		time.Sleep(time.Minute)
		if n := countCoded(h, 50); n != 50 {
			t.Errorf("%d blocks are coded", n)
		}
	})
}

func TestANodeThatTakesNoPiecesHoldsUpNeitherCodingNorRepair(t *testing.T) {
	for nodes, want := range map[int]int{6: 0, 7: 50} {
		synctest.Test(t, func(t *testing.T) {
			cfg := datatest.HollowConfig{FetchOne: func(n dc.NodeID, _ file.Fetch) error {
				if n == 5 {
					return dc.NoSpace
				}
				return nil
			}}
			h := codedHollow(t, nodes, 50, cfg, on(3))
			time.Sleep(2 * time.Minute)
			for i := range 50 {
				if entries := h.Holders(hollowID(i)); file.Spare(entries) != 2 {
					t.Fatalf("with %d nodes, a block has the entries %v", nodes, entries)
				}
			}
			if n := countCoded(h, 50); n != want {
				t.Errorf("with %d nodes, %d blocks are coded, want %d", nodes, n, want)
			}
		})
	}
}

func TestMoreBlocksThanTheQueueHoldsAreCodedWithoutAnotherScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 67_000
		start := time.Now().Add(5 * time.Second)
		cfg := datatest.HollowConfig{Rate: -1, Fetch: func(ctx context.Context, _ dc.NodeID, _ []file.Fetch) error {
			retry.Sleep(ctx, time.Until(start))
			return nil
		}}
		h := codedHollow(t, 6, blocks, cfg, on(1, 2, 3))
		time.Sleep(15 * time.Second)
		if n := countCoded(h, blocks); n != blocks || h.Status().CountedMs > start.UnixMilli() {
			t.Errorf("%d blocks are coded: %v", n, h.Status())
		}
	})
}

func TestAStripeOnTwoLostDisksDoesNotWaitForRoomInTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 67_000
		var log fetchLog
		last := hollowID(blocks - 1)
		cfg := datatest.HollowConfig{Rate: 4 * dc.MiB, Fetch: log.fetch}
		cfg.Lost = func(n dc.NodeID, id file.BlockID) bool { return n == 1 || n == 2 && id.Whole() == last }
		cfg.Have = func(ctx context.Context, n dc.NodeID, _ []file.BlockID) error {
			if n == 9 { // which keeps the scan at the first block
				return sleepOrEnd(ctx, time.Hour)
			}
			return nil
		}
		h := codedHollow(t, 9, blocks, cfg, func(i int) []dc.NodeID {
			if i == 0 {
				return piecesOn(9, 2, 3, 4, 5, 6)
			}
			return piecesOn(1, 2, 3, 4, 5, 6)
		})
		h.Say(data.Member{Node: 9, Up: true, HasStore: true}) // it is full
		time.Sleep(5 * time.Second)
		if err := h.ReportLoss(1); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if !slices.ContainsFunc(log.all(), func(c loggedCopy) bool { return c.block.Whole() == last }) {
			t.Errorf("%d other pieces were rebuilt first", len(log.all()))
		}
	})
}

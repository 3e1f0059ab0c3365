package data_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// The tests of this file run on virtual time.

func hollowID(i int) file.BlockID { return file.BlockID{Node: 1, Boot: 1, Seq: uint64(i + 1)} }

// hollow starts a group of n nodes, apart from those in cfg, whose i-th block is on place(i).
func hollow(t *testing.T, n, blocks int, cfg datatest.HollowConfig, place func(i int) []dc.NodeID) *datatest.Hollow {
	t.Helper()
	var members []data.Member
	for i := range n {
		members = append(members, datatest.HollowMember(dc.NodeID(i+1)))
	}
	cfg.Members = append(members, cfg.Members...)
	h := datatest.NewHollow(cfg)
	t.Cleanup(h.Group.Close)
	if err := h.Commit(blocks, func(i int) (file.BlockID, []dc.NodeID) { return hollowID(i), place(i) }); err != nil {
		t.Fatal(err)
	}
	h.Elect()
	return h
}

func on(nodes ...dc.NodeID) func(int) []dc.NodeID { return func(int) []dc.NodeID { return nodes } }

func dead(n dc.NodeID) data.Member { return data.Member{Node: n, Dead: true} }

// left counts the first blocks whose rows still name a node.
func left(h *datatest.Hollow, blocks int, n dc.NodeID) (count int) {
	for i := range blocks {
		if slices.Contains(h.Holders(hollowID(i)), n) {
			count++
		}
	}
	return count
}

func sleepOrEnd(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// fetchLog records the copies that were asked for.
type fetchLog struct {
	mu     sync.Mutex
	copies []loggedCopy
}

type loggedCopy struct {
	block    file.BlockID
	from, to dc.NodeID
}

func (l *fetchLog) fetch(_ context.Context, to dc.NodeID, blocks []file.Fetch) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range blocks {
		l.copies = append(l.copies, loggedCopy{b.Block, b.From[0], to})
	}
	return nil
}

func (l *fetchLog) all() []loggedCopy {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.copies)
}

func TestADeadNodeIsRepairedWhileTheScanIsStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks, affected = 5000, 10
		var asked atomic.Int64
		cfg := datatest.HollowConfig{Have: func(ctx context.Context, n dc.NodeID, ids []file.BlockID) error {
			if n == 1 {
				return sleepOrEnd(ctx, time.Hour)
			}
			asked.Add(int64(len(ids)))
			return nil
		}}
		h := hollow(t, 10, blocks, cfg, func(i int) []dc.NodeID {
			if i >= blocks-affected {
				return []dc.NodeID{4, 5, 6}
			}
			return []dc.NodeID{1, 2, 3}
		})
		time.Sleep(time.Minute)
		asked.Store(0)
		h.Say(dead(4))
		time.Sleep(5 * time.Second)
		if n := left(h, blocks, 4); n != 0 || h.Status().CountedMs != 0 {
			t.Errorf("%d blocks are left on the dead node; status %v", n, h.Status())
		}
		if n := asked.Load(); n != 2*affected {
			t.Errorf("nodes were asked about %d copies, want %d", n, 2*affected)
		}
	})
}

func TestAHolderThatHangsDoesNotHoldUpRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 3000
		cfg := datatest.HollowConfig{Rate: -1, Have: func(ctx context.Context, n dc.NodeID, _ []file.BlockID) error {
			if n == 2 {
				return errors.Join(sleepOrEnd(ctx, 5*time.Second), dc.Unavailable)
			}
			return nil
		}}
		h := hollow(t, 6, blocks, cfg, on(1, 2, 3))
		time.Sleep(time.Minute)
		h.Say(dead(1))
		time.Sleep(5 * time.Second)
		if n := left(h, blocks, 1); n != 0 {
			t.Errorf("%d blocks are left on the dead node", n)
		}
	})
}

func TestChurnStarvesNeitherRepairNorCounting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks, nodes = 4000, 50
		var log fetchLog
		cfg := datatest.HollowConfig{Fetch: log.fetch}
		cfg.Have = func(ctx context.Context, _ dc.NodeID, _ []file.BlockID) error {
			return sleepOrEnd(ctx, 900*time.Millisecond) // a scan outlasts several changes
		}
		h := hollow(t, nodes, blocks, cfg, on(1, 2, 3))
		h.Say(dead(1))
		for i := range 150 {
			n := dc.NodeID(4 + i%(nodes-3))
			h.Say(data.Member{Node: n})
			h.Say(datatest.HollowMember(dc.NodeID(nodes + 1 + i)))
			time.Sleep(time.Second)
			h.Say(datatest.HollowMember(n))
		}
		if n, copies := left(h, blocks, 1), len(log.all()); n != 0 || copies != blocks {
			t.Errorf("%d blocks are left on the dead node after %d copies, want 0 after %d", n, copies, blocks)
		}
		if s := h.Status(); s.Blocks != blocks || len(s.Copies) != 1 || s.Copies[0].Copies != 3 {
			t.Errorf("%d blocks were counted, with copies %v", s.Blocks, s.Copies)
		}
	})
}

func TestLastCopiesOvertakeWhatIsQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks, urgent = 2000, 40
		var log fetchLog
		h := hollow(t, 8, blocks, datatest.HollowConfig{Rate: 4 * dc.MiB, Fetch: log.fetch}, func(i int) []dc.NodeID {
			if i >= blocks-urgent {
				return []dc.NodeID{1, 2, 4}
			}
			return []dc.NodeID{1, 2, 3}
		})
		h.Say(dead(1))
		time.Sleep(10 * time.Second)
		h.Say(dead(4))
		time.Sleep(3 * time.Second)
		before := len(log.all())
		time.Sleep(15 * time.Second)
		// Node 2 has the last copies, and sends nothing else until each has a second one.
		saved := map[file.BlockID]bool{}
		for i, c := range log.all() {
			if c.block.Compare(hollowID(blocks-urgent)) >= 0 {
				saved[c.block] = true
			} else if i >= before && c.from == 2 && len(saved) < urgent {
				t.Fatalf("copy %d is of block %s, with only %d last copies saved", i, c.block, len(saved))
			}
		}
		if len(saved) != urgent {
			t.Errorf("%d last copies were saved, want %d", len(saved), urgent)
		}
	})
}

func TestTheRepairRateIsPerNode(t *testing.T) {
	const blocks, rate, seconds = 6000, 8, 10 // a block is 1 MiB
	for name, tc := range map[string]struct {
		nodes     int
		place     func(i int) []dc.NodeID
		busyNodes int // on the side that has fewer
	}{
		"two sources": {40, on(1, 2, 3), 2},
		"one target":  {4, on(1, 2, 3), 1},
		"many of both": {60, func(i int) []dc.NodeID {
			return []dc.NodeID{1, dc.NodeID(2 + i%10), dc.NodeID(12 + i%10)}
		}, 20},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log fetchLog
				h := hollow(t, tc.nodes, blocks, datatest.HollowConfig{Rate: rate * dc.MiB, Fetch: log.fetch}, tc.place)
				time.Sleep(time.Second)
				h.Say(dead(1))
				time.Sleep(time.Second + seconds*time.Second)
				sent, received := map[dc.NodeID]int{}, map[dc.NodeID]int{}
				for _, c := range log.all() {
					sent[c.from]++
					received[c.to]++
				}
				for n := range dc.NodeID(tc.nodes + 1) {
					if most := rate * (seconds + 2); sent[n] > most || received[n] > most {
						t.Errorf("node %s sent %d MiB and received %d, want at most %d", n, sent[n], received[n], most)
					}
				}
				if got, least := len(log.all()), tc.busyNodes*rate*(seconds-1); got < least {
					t.Errorf("%d MiB were copied, want at least %d", got, least)
				}
			})
		})
	}
}

func TestTargetsThatHangOrFailArePassedOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 500
		// The only nodes in other zones are the ones that cannot fetch.
		hangs, fails := datatest.HollowMember(7), datatest.HollowMember(8)
		hangs.Zone, fails.Zone = "b", "c"
		cfg := datatest.HollowConfig{Rate: -1, Members: []data.Member{hangs, fails}}
		cfg.Fetch = func(ctx context.Context, n dc.NodeID, _ []file.Fetch) error {
			switch n {
			case hangs.Node:
				return errors.Join(sleepOrEnd(ctx, 45*time.Second), dc.Unavailable)
			case fails.Node:
				return dc.Unavailable
			}
			return nil
		}
		h := hollow(t, 6, blocks, cfg, on(1, 2, 3))
		h.Say(dead(1))
		time.Sleep(10 * time.Minute)
		for _, n := range []dc.NodeID{1, hangs.Node, fails.Node} {
			if count := left(h, blocks, n); count != 0 {
				t.Errorf("%d rows name node %s", count, n)
			}
		}
	})
}

func TestRepairFindsTheOnlyNodeOfAnotherZone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 100
		alone := datatest.HollowMember(501)
		alone.Zone = "b"
		h := hollow(t, 500, blocks, datatest.HollowConfig{Members: []data.Member{alone}}, on(1, 2, 3))
		h.Say(dead(1))
		time.Sleep(time.Minute)
		if n := left(h, blocks, alone.Node); n != blocks {
			t.Errorf("%d blocks have a copy in the other zone, want %d", n, blocks)
		}
	})
}

func TestOnlyNodesThatReportNoSpaceAreAskedForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := hollow(t, 3, 10, datatest.HollowConfig{}, on(1, 2, 3))
		h.Say(dead(1))
		time.Sleep(time.Minute)
		if n := h.Polls.Load(); n != 0 {
			t.Errorf("nodes were asked %d times", n)
		}
		h.Say(data.Member{Node: 4, Up: true})
		time.Sleep(time.Minute)
		if n := left(h, 10, 4); n != 10 {
			t.Errorf("the node that has to be asked got %d blocks, want 10", n)
		}
	})
}

func TestABlockCommittedOnADrainedNodeIsMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := hollow(t, 4, 0, datatest.HollowConfig{}, nil)
		draining := datatest.HollowMember(1)
		draining.Drain = true
		h.Say(draining)
		time.Sleep(time.Minute)
		late := func(i int) (file.BlockID, []dc.NodeID) { return hollowID(i), []dc.NodeID{1, 2, 3} }
		if err := h.Commit(1, late); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if got := h.Holders(hollowID(0)); !slices.Equal(got, []dc.NodeID{4, 2, 3}) {
			t.Errorf("the block is on %v", got)
		}
	})
}

func TestRepairGoesOnAfterAllNodesSeemedDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks, nodes = 1000, 6
		h := hollow(t, nodes, blocks, datatest.HollowConfig{}, on(1, 2, 3))
		h.Say(dead(1))
		time.Sleep(5 * time.Second)
		for n := dc.NodeID(2); n <= nodes; n++ { // as a new leader of meta reports them
			h.Say(data.Member{Node: n})
		}
		time.Sleep(5 * time.Second)
		for n := dc.NodeID(2); n <= nodes; n++ {
			h.Say(datatest.HollowMember(n))
		}
		time.Sleep(30 * time.Second)
		if n := left(h, blocks, 1); n != 0 {
			t.Errorf("%d blocks are left on the dead node", n)
		}
	})
}

func TestNoCopyIsDroppedOnAnOldAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		cfg := datatest.HollowConfig{Have: func(_ context.Context, n dc.NodeID, _ []file.BlockID) error {
			if n == 4 && asked.Add(1) > 1 { // it answers the scan, and never again
				return dc.Unavailable
			}
			return nil
		}}
		h := hollow(t, 4, 1, cfg, on(1, 2, 3, 4))
		time.Sleep(time.Minute)
		if got := h.Holders(hollowID(0)); len(got) != 4 || asked.Load() < 2 {
			t.Errorf("the block is on %v after %d questions", got, asked.Load())
		}
	})
}

package data_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestTargetsThatFailBlockByBlockArePassedOver(t *testing.T) {
	for _, failing := range []int{1, 20} {
		t.Run(fmt.Sprint(failing), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const blocks, nodes = 20, 4
				cfg := datatest.HollowConfig{FetchOne: func(n dc.NodeID, _ file.Fetch) error {
					if n > nodes {
						return dc.Unavailable
					}
					return nil
				}}
				for i := range failing { // the zone that the copies should go to cannot reach the holders
					m := datatest.HollowMember(dc.NodeID(nodes + 1 + i))
					m.Zone = "b"
					cfg.Members = append(cfg.Members, m)
				}
				h := hollow(t, nodes, blocks, cfg, on(1, 2, 3))
				h.Say(dead(1))
				time.Sleep(time.Minute)
				if n := left(h, blocks, nodes); n != blocks {
					t.Errorf("the only node that can fetch has %d blocks, want %d", n, blocks)
				}
			})
		})
	}
}

func TestANodeStaysDeadUntilItIsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 100
		h := hollow(t, 4, blocks, datatest.HollowConfig{Rate: dc.MiB}, on(1, 2, 3))
		h.Say(dead(1))
		time.Sleep(5 * time.Second)
		h.Say(data.Member{Node: 1}) // as a new leader of meta reports it
		time.Sleep(3 * time.Minute)
		if n := left(h, blocks, 1); n != 0 {
			t.Errorf("%d blocks are left on the dead node", n)
		}
		for _, step := range []struct {
			member data.Member
			state  string
		}{{datatest.HollowMember(1), "up"}, {data.Member{Node: 1}, "down"}} {
			h.Say(step.member)
			time.Sleep(5 * time.Second)
			if got := h.Status().Stores[0].State; got != step.state {
				t.Errorf("the node is %s, want %s", got, step.state)
			}
		}
	})
}

func TestRepairGoesOnWhenANodeThatItFilledHasRoomAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 50
		small := datatest.HollowMember(4)
		small.Store.Free = 20 * dc.MiB
		h := hollow(t, 3, blocks, datatest.HollowConfig{Members: []data.Member{small}}, on(1, 2, 3))
		h.Say(dead(1))
		time.Sleep(time.Minute)
		if n := left(h, blocks, 4); n == 0 || n >= 20 {
			t.Fatalf("a node with room for less than 20 blocks got %d", n)
		}
		h.Say(datatest.HollowMember(4))
		time.Sleep(time.Minute)
		if n := left(h, blocks, 1); n != 0 {
			t.Errorf("%d blocks are left on the dead node", n)
		}
	})
}

func TestAWalkThatTimesOutMakesNoScanCountBlocksAsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 3000
		cfg := datatest.HollowConfig{Have: func(ctx context.Context, _ dc.NodeID, _ []file.BlockID) error {
			if _, walking := ctx.Deadline(); walking {
				return sleepOrEnd(ctx, time.Hour)
			}
			return sleepOrEnd(ctx, 900*time.Millisecond)
		}}
		h := hollow(t, 3, blocks, cfg, on(1, 2, 3))
		time.Sleep(time.Minute)
		before := h.Status().CountedMs
		h.Say(dead(1))
		for range 200 {
			time.Sleep(100 * time.Millisecond)
			if n := h.Status().Lost; n != 0 {
				t.Fatalf("%d blocks are counted as lost", n)
			}
		}
		if h.Status().CountedMs == before {
			t.Error("the blocks were not counted again")
		}
	})
}

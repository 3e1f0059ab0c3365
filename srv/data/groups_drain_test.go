package data_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// duringADrain drains a node with the block of 1/f, and calls meanwhile when all groups have made their rounds. Nothing is copied until copies is set, and calls
// are lost while lose says so. It wants the node to be empty soon after.
func duringADrain(t *testing.T, copies *atomic.Bool, lose func(request any) bool, meanwhile func(tree)) {
	synctest.Test(t, func(t *testing.T) {
		between := func(ctx context.Context, q any, deliver func(context.Context) error) error {
			if _, fetch := q.(*dcpb.BlockFetchRequest); fetch && !copies.Load() || lose(q) {
				return errLost
			}
			return deliver(ctx)
		}
		x := treeOf(t, datatest.New(t, 4, datatest.Groups(groups), datatest.Care(-1), datatest.Through(between)), 2)
		apart(x)
		l := write(t, x.c, 4, x.ino("1/f"), 0, []byte("in a block"))
		x.c.Say(4, data.Member{Up: true, Drain: true})
		time.Sleep(time.Second)
		meanwhile(x)
		if time.Sleep(90 * time.Second); !isOn(t, x.c, l.Block, file.Replicas, 4) || x.c.Store(4).Stats().Blocks > 0 {
			t.Errorf("it is on %v, and the node has %d blocks", holders(t, x.c, l.Block), x.c.Store(4).Stats().Blocks)
		}
	})
}

func TestADrainGoesOnInTheGroupThatGetsASlot(t *testing.T) {
	var copies atomic.Bool
	duringADrain(t, &copies, func(any) bool { return false }, func(x tree) {
		x.move("1/f", 2)
		time.Sleep(time.Second)
		copies.Store(true)
	})
}

// A group relocates no block while a slot of it is frozen.
func TestADrainGoesOnAfterAMoveThatWasCalledOff(t *testing.T) {
	var copies atomic.Bool
	var frozen atomic.Pointer[func() bool]
	duringADrain(t, &copies, func(q any) bool {
		is := frozen.Load()
		return commandOf(q).GetArrive() != nil && is != nil && (*is)()
	}, func(x tree) {
		frozen.Store(new(func() bool {
			all, _ := x.d.Groups(x.ctx(), false)
			is := len(all) > 1 && strings.HasSuffix(all[1].GetMoving(), "frozen")
			copies.CompareAndSwap(false, is)
			return is
		}))
		ctx, cancel := context.WithTimeout(x.ctx(), 4*time.Second)
		defer cancel()
		if err := x.d.Move(ctx, int(x.ino("1/f").Slot()), 2); err == nil {
			x.t.Error("the slot has moved")
		}
	})
}

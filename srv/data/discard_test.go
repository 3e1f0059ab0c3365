package data_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

func wantNoBlocks(t *testing.T, c *datatest.Cluster) {
	t.Helper()
	time.Sleep(dc.OpTimeout)
	for _, n := range c.Nodes() {
		if left := c.Store(n).Blocks(); len(left) > 0 {
			t.Errorf("%s keeps %v", n, left)
		}
	}
}

// A flush that waits for free space uses up its time. What it leaves behind would take that space for an hour.
func TestBlocksAreDiscardedAfterTheWritersTimeHasRunOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 3)
		ctx, cancel := context.WithCancel(as(t, 2))
		l, err := c.Client(2).WriteBlock(ctx, create(t, c, "f").Ino, noise(1, 10_000))
		if cancel(); err != nil {
			t.Fatal(err)
		}
		c.Client(2).DiscardBlocks(ctx, []file.Location{l})
		wantNoBlocks(t, c)
	})
}

func TestCopiesThatArriveAfterTheirWriteHasFailedAreDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if _, put := request.(*dcpb.BlockPutRequest); put {
				time.Sleep(time.Second)
			}
			return deliver(ctx)
		}
		c := datatest.New(t, 3, datatest.Through(slow))
		ino := create(t, c, "f").Ino
		ctx, cancel := context.WithTimeout(as(t, 2), time.Second/2)
		defer cancel()
		if _, err := c.Client(2).WriteDurable(ctx, ino, noise(1, 10_000)); !errors.Is(err, dc.Unavailable) {
			t.Fatalf("got %v, want a timeout", err)
		}
		wantNoBlocks(t, c)
	})
}

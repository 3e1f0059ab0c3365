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

// soon is a context with the time that a call of the mount has.
func (x tree) soon() context.Context {
	ctx, cancel := context.WithTimeout(x.ctx(), dc.OpTimeout)
	x.t.Cleanup(cancel)
	return ctx
}

func TestAReadOfABlockThatHasMovedNeedsOnlyItsFilesGroup(t *testing.T) {
	for _, tc := range []struct{ slotTo, silent int }{{1, 0}, {1, 2}, {2, 0}} {
		t.Run(fmt.Sprintf("in data/%d without data/%d", tc.slotTo, tc.silent), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				x := treeOf(t, datatest.New(t, 6, datatest.Groups(groups), datatest.Care(-1)), 2)
				apart(x)
				ino := x.ino("1/f")
				gone := write(t, x.c, 1, ino, 0, []byte("old"))
				l := write(t, x.c, 1, ino, 0, []byte("new"))
				for _, n := range l.Nodes {
					x.c.Say(n, data.Member{Up: true, Drain: true})
					wait(t, n.String()+" is empty", func() bool { return x.c.Store(n).Stats().Blocks == 0 })
				}
				x.move("1/f", tc.slotTo)
				time.Sleep(time.Second)
				x.c.Groups[tc.silent].Resign()
				reader, got, began := treeOf(t, x.c, 3), make([]byte, 3), time.Now() // it has not heard of the slot's move
				if _, err := reader.d.ReadBlock(reader.soon(), ino, l.Block, l.Nodes, 0, got); err != nil || string(got) != "new" {
					t.Errorf("got %q, %v", got, err)
				}
				_, err := reader.d.ReadBlock(reader.soon(), ino, gone.Block, gone.Nodes, 0, got)
				if is(t, err, dc.NotFound); time.Since(began) > time.Second {
					t.Errorf("it took %v", time.Since(began))
				}
			})
		})
	}
}

func TestSpaceIsToldWithTheLastFiguresOfASilentGroup(t *testing.T) {
	for silent := range groups {
		spread(t, func(x tree) {
			space := func() file.Space {
				time.Sleep(time.Minute)
				began := time.Now()
				s, err := x.d.Space(x.soon())
				if x.must(err); time.Since(began) > 2*time.Second {
					x.t.Errorf("without data/%d it took %v", silent, time.Since(began))
				}
				return s
			}
			before, other := space(), fmt.Sprint((silent+1)%groups)
			dir := x.ino(other)
			x.c.Groups[silent].Resign()
			_, _, err := x.d.Make(x.ctx(), file.Make{Dir: dir, Name: "new", Mode: file.Regular | 0o644})
			x.must(err)
			if got := space(); got.Inodes != before.Inodes+1 || got.Free == 0 || got.Silent != 1 {
				x.t.Errorf("without data/%d: %+v; before one more file: %+v", silent, got, before)
			}
		})
	}
}

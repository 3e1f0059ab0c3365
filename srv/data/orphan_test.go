package data_test

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A block that seems old at its first scan is what a clock that has jumped makes of one that is about to be committed.
func TestABlockOfNoFileTakesTwoScansAndItsCommitComesInTimeOrNever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 3)
		a := create(t, c, "f")
		l, err := c.Client(2).WriteBlock(as(t, 2), a.Ino, []byte("late"))
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(file.CommitWithin + time.Second)
		late := file.Commit{Ino: a.Ino, Blocks: []file.Location{l}, Pieces: []file.Piece{{Len: 4, Block: l.Block}}}
		if _, err := c.Client(2).Commit(as(t, 2), late); dc.KindOf(err) != dc.Again {
			t.Errorf("a late commit: %v", err)
		}
		if _, _, err := c.Client(2).Append(as(t, 2), file.Append{Ino: a.Ino, Block: l}); dc.KindOf(err) != dc.Again {
			t.Errorf("a late append: %v", err)
		}
		for i, want := range []int{0, 0, 1} {
			if n, err := c.Blocks(3).CollectOrphans(as(t, 3), c.Client(3), time.Second); err != nil || n != want {
				t.Fatalf("scan %d deleted %d, %v", i, n, err)
			}
			time.Sleep(file.SettledAge/2 + time.Second)
		}
	})
}

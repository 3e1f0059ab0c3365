package data_test

import (
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

func TestAFileOpenedFromMemorySurvivesTheEndOfItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 3, datatest.Grace(file.OpenGrace))
		ino := create(t, c, "f").Ino
		time.Sleep(2 * file.OpenGrace) // a new leader purges nothing
		leased(t, c, 2, ino)
		c.Deafen(2, true)
		if _, err := c.Client(2).Open(as(t, 2), ino, 4); err != nil {
			t.Fatal(err)
		}
		defer c.Client(2).Closed(ino)
		time.Sleep(2 * time.Second)
		if _, err := c.Client(1).Unlink(as(t, 1), file.Root, "f", false); err != nil {
			t.Fatal(err)
		}
		time.Sleep(file.OpenGrace / 2)
		if _, err := c.Client(3).Stat(as(t, 3), ino, 0); err != nil {
			t.Fatalf("before the node could report its open files: %v", err)
		}
		time.Sleep(file.OpenGrace)
		if _, err := c.Client(3).Stat(as(t, 3), ino, 0); dc.KindOf(err) != dc.Stale {
			t.Fatalf("long after the node went silent: %v", err)
		}
	})
}

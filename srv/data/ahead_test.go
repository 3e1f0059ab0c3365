package data_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// counting counts the requests of type Q that reach a leader.
func counting[Q any](n *atomic.Int64) datatest.Option {
	return datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(Q); ok {
			n.Add(1)
		}
		return deliver(ctx)
	})
}

func TestFilesThatAreOpenedInOrderComeAheadAndAreNeverOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var opens atomic.Int64
		c := datatest.New(t, 3, counting[*dcpb.DataOpenRequest](&opens))
		put := func(ino file.Ino, text string) {
			if _, err := c.Client(1).Commit(as(t, 1), file.Commit{Ino: ino, Inline: []byte(text)}); err != nil {
				t.Fatal(err)
			}
		}
		var files []file.Ino
		for i := range 300 {
			files = append(files, create(t, c, fmt.Sprintf("%03d", i)).Ino)
			put(files[i], "old")
		}
		leased(t, c, 2, file.Root)
		if _, err := c.Client(2).List(as(t, 2), file.Root, "", 512); err != nil {
			t.Fatal(err)
		}
		for i, ino := range files {
			want := "old"
			if i%100 == 99 {
				want = "new"
				put(ino, want)
			}
			if got, err := c.Client(2).Open(as(t, 2), ino, 4); err != nil || string(got.Inline) != want {
				t.Fatalf("file %d has %q, want %q: %v", i, got.Inline, want, err)
			}
			c.Client(2).Closed(ino)
		}
		if n := opens.Load(); n > 12 {
			t.Errorf("the leader was asked %d times", n)
		}
	})
}

func TestANewDirectoryIsKnownToBeEmptyUntilAnotherNodeUsesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var lookups atomic.Int64
		c := datatest.New(t, 3, datatest.Groups(1), counting[*dcpb.DataLookupRequest](&lookups))
		time.Sleep(time.Second) // an earlier leader's leases
		leased(t, c, 2, file.Root)
		dir, _, err := c.Client(2).Make(as(t, 2), file.Make{Dir: file.Root, Name: "d", Mode: file.Dir | 0o777})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Client(2).Lookup(as(t, 2), dir.Ino, "f"); dc.KindOf(err) != dc.NotFound || lookups.Load() != 0 {
			t.Errorf("%v, after %d questions", err, lookups.Load())
		}
		if _, _, err := c.Client(3).Make(as(t, 3), file.Make{Dir: dir.Ino, Name: "f", Mode: file.Regular}); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Client(2).Lookup(as(t, 2), dir.Ino, "f"); err != nil {
			t.Error(err)
		}
	})
}

package data_test

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

func TestTheNextLeaderFinishesTheRemovalOfATree(t *testing.T) {
	c := datatest.New(t, 3, datatest.Grace(100*time.Millisecond))
	d, ctx := c.Client(1), as(t, 1)
	top, _, err := d.Make(ctx, file.Make{Dir: file.Root, Name: "top", Mode: file.Dir | 0o755})
	var last file.Attr
	for i := 0; err == nil && i < 3*file.PruneNames; i++ {
		last, _, err = d.Make(ctx, file.Make{Dir: top.Ino, Name: strconv.Itoa(i), Mode: file.Regular | 0o644})
	}
	if err != nil {
		t.Fatal(err)
	}
	write(t, c, 1, last.Ino, 0, []byte("in a block"))
	if _, err := d.RemoveTree(ctx, file.Root, "top"); err != nil {
		t.Fatal(err)
	}
	c.Meta.Resign()
	c.Meta.Lead()
	wait(t, "nothing is left", func() bool {
		space, err := d.Space(ctx)
		return err == nil && space.Inodes == 1 && c.Store(2).Stats().Blocks == 0
	})
}

func TestTreesAreNotRemovedWhileANodeIsOld(t *testing.T) {
	s := data.New(data.Config{Trees: func() error { return dc.Errorf(dc.Unsupported, "", "", "") }})
	h := alone(t, s, s.Kind())
	if _, err := s.RemoveTree(t.Context(), &dcpb.DataUnlinkRequest{Header: h, Parent: uint64(file.Root), Name: []byte("x")}); !errors.Is(err, dc.Unsupported) {
		t.Errorf("got %v, want %v", err, dc.Unsupported)
	}
}

package data_test

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// redial cuts n off for a moment, as a connection is that waits to dial again.
func redial(t *testing.T, c *datatest.Cluster, n dc.NodeID) {
	c.Cut(n, true)
	back := time.AfterFunc(200*time.Millisecond, func() { c.Cut(n, false) })
	t.Cleanup(func() { back.Stop() })
}

// writeThrice writes until a block has three copies: a write does not wait long for the third.
func writeThrice(t *testing.T, c *datatest.Cluster, ino file.Ino, p []byte) (l file.Location) {
	t.Helper()
	wait(t, "a block has three copies", func() bool {
		l = write(t, c, 1, ino, 0, p)
		return len(l.Nodes) == 3
	})
	return l
}

func TestBlocksWaitForANodeThatIsBackWhenAnotherDies(t *testing.T) {
	c := datatest.New(t, 3)
	a, d, ctx := create(t, c, "f"), c.Client(1), as(t, 1)
	old := writeThrice(t, c, a.Ino, []byte("old"))
	g := create(t, c, "g")
	other := writeThrice(t, c, g.Ino, []byte("other")) // the read takes a copy away, which the sync must not miss
	c.Cut(3, true)
	for name, call := range map[string]func(context.Context) error{
		"write": func(ctx context.Context) error {
			l, err := d.WriteBlock(ctx, a.Ino, []byte("new"))
			if err == nil && len(l.Nodes) != 2 {
				t.Errorf("replicas on %v", l.Nodes)
			}
			return err
		},
		"sync": func(ctx context.Context) error { return d.SyncBlocks(ctx, a.Ino, []file.Location{old}) },
		"read": func(ctx context.Context) error {
			if err := c.Store(1).Delete([]file.BlockID{other.Block}); err != nil {
				return err
			}
			_, err := d.ReadBlock(ctx, g.Ino, other.Block, other.Nodes, 0, make([]byte, 3))
			return err
		},
	} {
		redial(t, c, 2)
		if err := call(ctx); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestFsyncCountsTheCopyThatReplacesADeadNodes(t *testing.T) {
	c := datatest.New(t, 3, datatest.Care(-1))
	a := create(t, c, "f")
	c.Cut(2, true)
	l := write(t, c, 1, a.Ino, 0, []byte("on 1 and 3"))
	c.Cut(3, true)
	c.Cut(2, false)
	if err := c.Client(1).SyncBlocks(as(t, 1), a.Ino, []file.Location{l}); err != nil {
		t.Fatal(err)
	}
	if err := c.Store(2).Verify(l.Block); err != nil {
		t.Errorf("fsync returned with one copy: %v", err)
	}
}

func TestABlockThatMustBeOnDiskFirstGoesElsewhereWhenOneOfItsTwoNodesDies(t *testing.T) {
	c := datatest.New(t, 3)
	a, d, ctx, p := create(t, c, "f"), c.Client(1), as(t, 1), []byte("on 1 and 3")
	c.Cut(2, true)
	l, err := d.WriteBlock(ctx, a.Ino, p)
	if err != nil {
		t.Fatal(err)
	}
	c.Cut(3, true)
	c.Cut(2, false)
	l, err = d.MakeDurable(ctx, a.Ino, l, p)
	if lost := c.Store(2).Verify(l.Block); err != nil || lost != nil || !l.Durable || !slices.Contains(l.Nodes, 2) {
		t.Errorf("%+v, %v; the second copy: %v", l, err, lost)
	}
}

func TestFsyncDoesNotCountANodeThatIsBackWithoutTheBlock(t *testing.T) {
	for name, care := range map[string][]datatest.Option{"it stays lost": nil, "it is copied again": {datatest.Care(-1)}} {
		t.Run(name, func(t *testing.T) {
			c := datatest.New(t, 3, care...)
			a, ctx := create(t, c, "f"), as(t, 1)
			c.Cut(3, true)
			l := write(t, c, 1, a.Ino, 0, []byte("on 1 and 2"))
			if err := c.Store(2).Delete([]file.BlockID{l.Block}); err != nil { // it has lost power
				t.Fatal(err)
			}
			if care == nil {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, time.Second)
				defer cancel()
			}
			redial(t, c, 2)
			err := c.Client(1).SyncBlocks(ctx, a.Ino, []file.Location{l})
			if lost := c.Store(2).Verify(l.Block); (err == nil) != (lost == nil) || (err == nil) != (care != nil) {
				t.Errorf("fsync: %v; the second copy: %v", err, lost)
			}
		})
	}
}

func TestFsyncDoesNotCountANodeThatAnswersAtOnceWithoutTheBlock(t *testing.T) {
	c := datatest.New(t, 2)
	a := create(t, c, "f")
	l := write(t, c, 1, a.Ino, 0, []byte("on 1 and 2"))
	if err := c.Store(2).Delete([]file.BlockID{l.Block}); err != nil { // it has lost power, and is back
		t.Fatal(err)
	}
	for _, blocks := range [][]file.Location{{l}, nil} {
		ctx, cancel := context.WithTimeout(as(t, 1), 200*time.Millisecond)
		defer cancel()
		if err := c.Client(1).SyncBlocks(ctx, a.Ino, blocks); err == nil {
			t.Errorf("fsync of %v returned with one copy", blocks)
		}
	}
	write(t, c, 1, a.Ino, 0, []byte("written over"))
	if err := c.Client(1).SyncBlocks(as(t, 1), a.Ino, []file.Location{l}); err != nil {
		t.Errorf("the file has the block no more: %v", err)
	}
}

func TestAReadWaitsForTheGoodCopyWhenAnotherIsDamaged(t *testing.T) {
	c := datatest.New(t, 2)
	p := bytes.Repeat([]byte("0123456789"), 100)
	a := create(t, c, "f")
	l := write(t, c, 1, a.Ino, 0, p)
	flip(t, c, 1, p)
	redial(t, c, 2)
	got := make([]byte, len(p))
	if _, err := c.Client(1).ReadBlock(as(t, 1), a.Ino, l.Block, l.Nodes, 0, got); err != nil || !bytes.Equal(got, p) {
		t.Errorf("%.20q, %v", got, err)
	}
	flip(t, c, 2, p)
	if _, err := c.Client(1).ReadBlock(as(t, 1), a.Ino, l.Block, l.Nodes, 0, got); dc.KindOf(err) != dc.Corrupt {
		t.Errorf("with no good copy: got %v, want %v", err, dc.Corrupt)
	}
}

func TestAReaderOfAnOverwrittenBlockDoesNotWaitForADeadNode(t *testing.T) {
	c := datatest.New(t, 3)
	a := create(t, c, "f")
	old := write(t, c, 1, a.Ino, 0, []byte("old"))
	c.Cut(3, true)
	write(t, c, 1, a.Ino, 0, []byte("new"))
	wait(t, "the block is deleted", func() bool { return c.Store(1).Verify(old.Block) != nil && c.Store(2).Verify(old.Block) != nil })
	if _, err := c.Client(1).ReadBlock(as(t, 1), a.Ino, old.Block, old.Nodes, 0, make([]byte, 3)); dc.KindOf(err) != dc.NotFound {
		t.Errorf("got %v, want %v, upon which a reader looks at the file again", err, dc.NotFound)
	}
}

package data_test

import (
	"bytes"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A farBlock is a block of a file, and a node that has no copy of it.
type farBlock struct {
	c      *datatest.Cluster
	ino    file.Ino
	at     file.Location
	data   []byte
	reader dc.NodeID
}

func newFarBlock(t *testing.T, data []byte, opts ...datatest.Option) *farBlock {
	b := &farBlock{c: datatest.New(t, 4, opts...), data: data}
	b.ino = create(t, b.c, "f").Ino
	b.at = write(t, b.c, 1, b.ino, 0, data)
	b.reader = slices.DeleteFunc(b.c.Nodes(), func(n dc.NodeID) bool { return slices.Contains(b.at.Nodes, n) })[0]
	return b
}

// read reads a part of it, and tells how long that took.
func (b *farBlock) read(t *testing.T, off, n int) time.Duration {
	t.Helper()
	began, dst := time.Now(), make([]byte, n)
	got, err := b.c.Client(b.reader).ReadBlock(as(t, b.reader), b.ino, b.at.Block, b.at.Nodes, int64(off), dst)
	if err != nil || !bytes.Equal(dst[:got], b.data[off:min(off+n, len(b.data))]) {
		t.Errorf("%d bytes at %d: got %d, %v", n, off, got, err)
	}
	return time.Since(began)
}

func TestAReadDoesNotWaitForStoppedNodes(t *testing.T) {
	for stopped := 1; stopped <= 2; stopped++ {
		synctest.Test(t, func(t *testing.T) {
			l := newLines()
			b := newFarBlock(t, noise(1, 300_000), datatest.Over(l.connect))
			l.set(fault{delay: time.Millisecond}, b.at.Nodes...)
			l.set(fault{delay: time.Hour}, b.at.Nodes[:stopped]...)
			for i := range 60 {
				if took := b.read(t, 0, 1000+i%2*200_000); took > 25*time.Millisecond {
					t.Fatalf("%d stopped: read %d took %v", stopped, i, took)
				}
				time.Sleep(time.Duration(i%4) * time.Second)
			}
		})
	}
}

func TestHedgingFollowsWhatIsUsualAndIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLines()
		b := newFarBlock(t, noise(1, 1000), datatest.Over(l.connect))
		extra := func(reads int, together bool) int {
			_, before := l.counts(0)
			var all sync.WaitGroup
			for range reads {
				if all.Go(func() { b.read(t, 0, 1000) }); !together {
					all.Wait()
				}
			}
			all.Wait()
			_, after := l.counts(0)
			return after - before - reads
		}
		l.set(fault{delay: 80 * time.Millisecond}, b.at.Nodes...)
		extra(1, false)
		if got := extra(100, false); got != 0 {
			t.Errorf("%d hedges though all reads are alike", got)
		}
		l.set(fault{delay: 900 * time.Millisecond}, b.at.Nodes...)
		if got := extra(200, true); got == 0 || got > 40 {
			t.Errorf("%d hedges for 200 reads when all nodes are slow", got)
		}
	})
}

func TestAReaderVerifiesWhatItGets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLines()
		b := newFarBlock(t, noise(1, 1_500_000), datatest.Over(l.connect))
		l.set(fault{spoils: true}, b.at.Nodes[:2]...)
		for range 5 {
			for _, part := range [][2]int{{0, 2 * dc.MiB}, {70_000, 10}, {65_536, 65_536}, {1, 400_000}} {
				b.read(t, part[0], part[1])
			}
		}
		l.set(fault{spoils: true}, b.at.Nodes...)
		if _, err := b.c.Client(b.reader).ReadBlock(as(t, b.reader), b.ino, b.at.Block, b.at.Nodes, 0, make([]byte, 10)); !errors.Is(err, dc.Corrupt) {
			t.Errorf("got %v, want %v", err, dc.Corrupt)
		}
	})
}

// The node that has it does not look at whole units: only the reader can notice.
func TestACopyThatAReaderFindsDamagedIsPutRight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFarBlock(t, noise(1, 300_000), datatest.Care(-1))
		bad := b.at.Nodes[1]
		flip(t, b.c, bad, b.data)
		wait(t, "the copy is put right", func() bool {
			b.read(t, 0, dc.MiB)
			return b.c.Store(bad).Verify(b.at.Block) == nil
		})
	})
}

func TestNodesOfEarlierVersionsReadAndAreRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLines()
		b := newFarBlock(t, noise(1, 1_500_000), datatest.Over(l.connect))
		l.set(fault{old: true}, b.at.Nodes...)
		b.read(t, 0, 2*dc.MiB)
		b.read(t, 5, 5)
		flip(t, b.c, 1, b.data)
		if _, err := b.c.Blocks(1).Read(t.Context(), &dcpb.BlockReadRequest{Block: b.at.Block.Bytes(), Len: dc.MiB}); !errors.Is(err, dc.Corrupt) {
			t.Errorf("for a reader that does not verify: got %v, want %v", err, dc.Corrupt)
		}
	})
}

func TestACompressedBlockIsReadAndCopiedAsAnyOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newFarBlock(t, bytes.Repeat(noise(1, 1000), 3000), datatest.Compressed(), datatest.Care(-1))
		b.read(t, 0, dc.MaxBlockBytes)
		b.read(t, 100_000, 10)
		lost := b.c.Store(b.at.Nodes[1])
		if err := lost.Delete([]file.BlockID{b.at.Block}); err != nil {
			t.Fatal(err)
		}
		wait(t, "the copy is back", func() bool {
			b.read(t, 0, 10)
			return lost.Verify(b.at.Block) == nil
		})
		if got := lost.Stats().Bytes; got > int64(len(b.data))/10 {
			t.Errorf("it takes %d bytes", got)
		}
	})
}

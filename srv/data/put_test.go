package data_test

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// put has node 1 write a block, and sees that those have it that are said to. It gives them in order, and how long that took.
func put(t *testing.T, c *datatest.Cluster, p []byte) ([]dc.NodeID, time.Duration) {
	t.Helper()
	began := time.Now()
	l, err := c.Client(1).WriteBlock(as(t, 1), file.Root, p)
	if err != nil {
		t.Error(err)
	}
	for _, n := range l.Nodes {
		got := make([]byte, len(p))
		if _, err := c.Store(n).Read(l.Block, 0, got); err != nil || !bytes.Equal(got, p) {
			t.Errorf("%s is said to have the block: %v", n, err)
		}
	}
	return slices.Sorted(slices.Values(l.Nodes)), time.Since(began)
}

func TestAWriterSendsALargeBlockOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLines()
		c := datatest.New(t, 5, datatest.Over(l.connect))
		nodes, _ := put(t, c, noise(1, dc.MaxBlockBytes))
		if sent, _ := l.counts(1); len(nodes) != 3 || nodes[0] != 1 || sent != dc.MaxBlockBytes {
			t.Errorf("on %v, for which the writer has sent %d bytes", nodes, sent)
		}
	})
}

// Node 2 is by chance the head or the tail, so there are several writes, with time between for it to be trusted again.
func TestWhateverAilsANodeOfAChain(t *testing.T) {
	const soon = 600 * time.Millisecond
	p := noise(1, 800_000)
	for name, x := range map[string]struct {
		fault
		full   bool
		has    bool // node 2 gets the block
		within time.Duration
	}{
		"dead":                       {fault: fault{dead: true}},
		"dies in the middle":         {fault: fault{frames: 2}},
		"stopped":                    {fault: fault{delay: time.Hour}, within: soon},
		"stops in the middle":        {fault: fault{frames: 2, stops: true}, within: soon},
		"too slow":                   {fault: fault{delay: 2 * time.Second}, within: 1300 * time.Millisecond},
		"slow":                       {fault: fault{delay: 100 * time.Millisecond}, has: true, within: soon},
		"late by the other":          {fault: fault{delay: 190 * time.Millisecond}, has: true, within: soon},
		"full":                       {full: true},
		"gets other bytes":           {fault: fault{spoils: true}},
		"old":                        {fault: fault{old: true}, has: true},
		"refuses the other":          {fault: fault{from: 3, dead: true}, has: true},
		"does not hear the other":    {fault: fault{from: 3, delay: time.Hour}, has: true, within: soon},
		"other bytes from the other": {fault: fault{from: 3, spoils: true}, has: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLines()
				opts := []datatest.Option{datatest.Over(l.connect)}
				if x.full {
					opts = append(opts, datatest.StoreBytesOf(2, 1))
				}
				c := datatest.New(t, 3, opts...)
				l.set(x.fault, 2)
				want := []dc.NodeID{1, 3}
				if x.has {
					want = []dc.NodeID{1, 2, 3}
				}
				for range 10 {
					if got, took := put(t, c, p); !slices.Equal(got, want) || took > x.within {
						t.Fatalf("on %v after %v, want %v within %v", got, took, want, x.within)
					}
					time.Sleep(15 * time.Second)
				}
			})
		})
	}
}

func TestAChainThatBreaksIsMadeUpForByOtherNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLines()
		c := datatest.New(t, 6, datatest.Over(l.connect), datatest.StoreBytesOf(4, 1))
		l.set(fault{dead: true}, 2)
		l.set(fault{frames: 1}, 3)
		for range 10 {
			if got, _ := put(t, c, noise(1, 800_000)); !slices.Equal(got, []dc.NodeID{1, 5, 6}) {
				t.Fatalf("on %v", got)
			}
			time.Sleep(15 * time.Second)
		}
	})
}

// More are under way than a node receives or passes on at once, in both directions.
func TestChainsDoNotWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLines()
		c := datatest.New(t, 3, datatest.Over(l.connect))
		l.set(fault{from: 3, delay: 50 * time.Millisecond}, 2)
		l.set(fault{from: 2, delay: 50 * time.Millisecond}, 3)
		p := noise(1, 600_000)
		var all sync.WaitGroup
		for range 60 {
			all.Go(func() {
				if got, took := put(t, c, p); len(got) != 3 || took > 50*time.Millisecond {
					t.Errorf("on %v after %v", got, took)
				}
			})
		}
		all.Wait()
	})
}

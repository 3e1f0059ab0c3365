package rack

import (
	"flag"
	"maps"
	"slices"
	"testing"
	"testing/synctest"

	"missingos/srv/data/internal/pace"
	"missingos/srv/dc"
)

var scale = flag.Int("scale", 1, "multiplies the numbers of blocks and of failures")

const (
	plenty = 1 << 30 // blocks
	// background is enough blocks to form most copysets of the large cluster.
	background = 20_000
)

// The assertions of this file are about virtual time, and so do not depend on the machine.

func TestAllNodesRepairALostDisk(t *testing.T) {
	for _, s := range []shape{small, large} {
		synctest.Test(t, func(t *testing.T) {
			r := newRack(t, s, plenty)
			r.write(background*s.nodes/large.nodes*min(*scale, 4), 0)
			first, count := r.blocks, 3000**scale
			r.write(count, 1)
			r.start(true)
			before := r.p99()
			r.lose(1, func(i int) bool { return i >= first })
			t.Logf("%s, %d blocks lost: %.0f MB/s, so %.1f hours for a disk; users' p99 %.1f times", s.name, count,
				r.rate()/1e6, diskBytes/r.rate()/3600, r.p99().Seconds()/before.Seconds())
			if one := float64(s.disks * pace.DiskRate); r.rate() < 1.3*one {
				t.Errorf("the rate is %.1f times that of one node", r.rate()/one)
			}
		})
	}
}

func TestNewNodesAreFilledAtTheSameTime(t *testing.T) {
	const added = 10
	synctest.Test(t, func(t *testing.T) {
		blocks := background + 5000**scale
		room := blocks * 3 / large.nodes * 10 / 8
		r := newRack(t, large, room)
		r.write(blocks, 0)
		_, before := r.census()
		for range added {
			r.add(room)
		}
		r.start(false)
		r.await("the wait", func() bool { return r.Status().Doing == "balancing" })
		r.await("balancing", func() bool { return r.Status().Doing == "" })
		held, after := r.census()
		counts, moved := slices.Sorted(maps.Values(held)), float64(len(r.copies))/float64(3*blocks)
		t.Logf("%d nodes join %s, %d blocks: %.1f%% of the copies move at %.0f MB/s, so %.1f days; copysets %d to %d",
			added, large.name, blocks, 100*moved, r.rate()/1e6,
			moved*float64(large.nodes*large.disks)*diskBytes/r.rate()/86400, before, after)
		if least, most := counts[0], counts[len(counts)-1]; len(counts) < large.nodes+added || most-least > room/10 {
			t.Errorf("%d nodes have %d to %d of %d blocks", len(counts), least, most, room)
		}
		if one := float64(large.disks * pace.DiskRate); r.rate() < 2*one {
			t.Errorf("the rate is %.1f times that of one node", r.rate()/one)
		}
	})
}

// Ten of 500 disks fail in a year. A full disk has blocks of all copysets of its node.
func TestRepairsMakeNoNewCopysets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRack(t, large, plenty)
		r.write(background*min(*scale, 10), 0)
		r.start(false)
		_, before := r.census()
		failures := min(2**scale, 10)
		for n := range dc.NodeID(failures) {
			r.lose(n+1, func(i int) bool { return i%large.disks == 0 })
		}
		_, after := r.census()
		t.Logf("%s, %d blocks: %d copysets, and %d after %d lost disks", large.name, r.blocks, before, after, failures)
		if after > before {
			t.Errorf("%d copysets have become %d", before, after)
		}
	})
}

package rack

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/internal/pace"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// newCodedRack writes blocks whose pieces are as long as the blocks of other tests, and waits until they are coded.
func newCodedRack(t *testing.T, s shape, room, blocks int) *rack {
	r := newRack(t, s, room)
	code, _ := file.ParseCode("4+2")
	if err := r.Code(code); err != nil {
		t.Fatal(err)
	}
	r.write(blocks, 0)
	r.start(true)
	for i := range blocks {
		r.await("coding", func() bool { return file.Coded(r.Holders(blockID(i))) })
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.copies, r.reads = nil, nil
	return r
}

func TestAllNodesRebuildThePiecesOfALostDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newCodedRack(t, large, plenty, 6000*min(*scale, 5))
		// A full disk has many more blocks, on the sets of nodes that the manager has chosen for these.
		var sets [][]dc.NodeID
		for i := range r.blocks {
			if entries := r.Holders(blockID(i)); slices.Contains(nodesOf(entries), 1) {
				sets = append(sets, entries)
			}
		}
		first, count := r.blocks, 2000**scale
		err := r.Commit(count, func(i int) (file.BlockID, []dc.NodeID) { return blockID(first + i), sets[i%len(sets)] })
		if err != nil {
			t.Fatal(err)
		}
		r.blocks += count
		time.Sleep(10 * time.Second)
		_, before := r.census()
		p99 := r.p99()
		r.lose(1, func(i int) bool { return i >= first })
		_, after := r.census()
		t.Logf("%s, %d pieces of 4+2 lost: %.0f MB/s, so %.1f hours for a disk; users' p99 %.1f times",
			large.name, count, r.rate()/1e6, diskBytes/r.rate()/3600, r.p99().Seconds()/p99.Seconds())
		t.Logf("%d copysets, and %d afterwards", before, after)
		if one := float64(large.disks * pace.DiskRate); r.rate() < 1.3*one {
			t.Errorf("the rate is %.1f times that of one node", r.rate()/one)
		}
		if before > 120*large.nodes || after > before*11/10 {
			t.Errorf("%d copysets have become %d", before, after)
		}
	})
}

func TestPiecesMoveToANewNode(t *testing.T) {
	const blocks, room = 700, 1500
	synctest.Test(t, func(t *testing.T) {
		r := newCodedRack(t, shape{nodes: 7, disks: 2}, room, blocks)
		added := r.add(room).Node
		r.await("the wait", func() bool { return r.Status().Doing == "balancing" })
		r.await("balancing", func() bool { return r.Status().Doing == "" })
		if held, _ := r.census(); held[added] < blocks*6/8-room/10 {
			t.Errorf("the nodes have %v pieces", held)
		}
		for i := range blocks {
			if entries := r.Holders(blockID(i)); len(entries) != 6 || file.Spare(entries) != 2 {
				t.Fatalf("a block is on %v", nodesOf(entries))
			}
		}
	})
}

package data_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	machine "missingos/storage/machine/data"
)

// indexDiff compares what each group's index lists for each node with the block rows.
func indexDiff(x tree) string {
	var listed, rows []string
	for _, g := range x.c.Groups {
		for _, n := range x.c.Nodes() {
			out, err := x.c.Service.Stored(x.ctx(), &dcpb.DataStoredRequest{Header: datatest.Header(g.Group(), n)})
			x.must(err)
			for _, id := range out.Blocks {
				listed = append(listed, fmt.Sprintf("%s %s %x", g.Group(), n, id))
			}
		}
		x.must(g.Local(func(rd storage.Reader) error {
			for _, h := range machine.Holdings(rd, file.BlockID{}, dc.MaxScanPage) {
				for _, n := range h.Nodes {
					rows = append(rows, fmt.Sprintf("%s %s %s", g.Group(), n, h.Block))
				}
			}
			return nil
		}))
	}
	slices.Sort(listed)
	slices.Sort(rows)
	return cmp.Diff(listed, rows)
}

func TestTheIndexEqualsTheBlockRowsAfterRandomHistories(t *testing.T) {
	for seed := range uint64(3) {
		synctest.Test(t, func(t *testing.T) {
			const nodes = 5
			r := rand.New(rand.NewPCG(seed, 7))
			x := treeOf(t, datatest.New(t, nodes, datatest.Groups(groups), datatest.Care(-1)), 2)
			apart(x)
			anyFile := func(dir int) file.Ino {
				name := fmt.Sprint(dir, "/f", r.IntN(2))
				if _, err := x.find(name); err != nil {
					x.run("create " + name)
				}
				return x.ino(name)
			}
			for step := range 60 {
				switch dir := r.IntN(groups); r.IntN(10) {
				case 0:
					anyFile(dir)
					_ = x.do(fmt.Sprint("unlink ", dir, "/f0"))
				case 1:
					_, _, _ = x.d.Clone(x.ctx(), file.Clone{From: anyFile(dir), To: anyFile(dir), ToOff: 5000, Len: 300})
				case 2:
					_ = x.d.Move(x.ctx(), int(anyFile(dir).Slot()), r.IntN(groups))
				case 3:
					draining := dc.NodeID(1 + r.IntN(nodes))
					for _, n := range x.c.Nodes() {
						x.c.Say(n, data.Member{Up: true, Drain: n == draining})
					}
				case 4:
					newLeaders(x.c)
				default:
					write(t, x.c, 2, anyFile(dir), int64(r.IntN(8))*100, noise(seed, 100+r.IntN(200)))
				}
				time.Sleep(110 * time.Millisecond)
				synctest.Wait()
				if diff := indexDiff(x); diff != "" {
					t.Fatalf("seed %d, step %d (-index +rows):\n%s", seed, step, diff)
				}
			}
		})
	}
}

func TestAnOrphanScanAsksTheGroupsOnlyAboutUnlistedBlocks(t *testing.T) {
	var asked atomic.Int64
	var cannotList atomic.Bool
	spread(t, func(x tree) {
		const blocks = dc.MaxScanPage + 50
		x.run("create 1/f")
		ino := x.ino("1/f")
		for i := range blocks {
			write(x.t, x.c, 2, ino, int64(i)*dc.GiB, []byte("x")) // too far apart to be compacted
		}
		for _, want := range []int64{groups, groups * (blocks + 1)} {
			_, err := x.d.WriteBlock(x.ctx(), ino, []byte("never committed"))
			x.must(err)
			asked.Store(0)
			deleted, err := x.c.Blocks(3).CollectOrphans(x.ctx(), x.c.Client(3), 0)
			x.must(err)
			if left, sent := x.c.Store(3).Stats().Blocks, asked.Load(); deleted != 1 || left != blocks || sent != want {
				x.t.Fatalf("%d deleted, %d left, %d ids sent; want 1, %d, %d", deleted, left, sent, blocks, want)
			}
			cannotList.Store(true) // as a leader of an earlier version
		}
	}, datatest.Care(-1), datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
		switch q := q.(type) {
		case *dcpb.DataHeldRequest:
			asked.Add(int64(len(q.Blocks)))
		case *dcpb.DataStoredRequest:
			if cannotList.Load() {
				return dc.Errorf(dc.Unsupported, "stored", "", "unknown method")
			}
		}
		return deliver(ctx)
	}))
}

func TestAWriterKeepsToItsPeersUntilTheyFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes, peers = 24, 16
		c := datatest.New(t, nodes)
		ino := create(t, c, "f").Ino
		used := map[dc.NodeID]bool{}
		for range 200 {
			l, err := c.Client(1).WriteBlock(as(t, 1), ino, []byte("x"))
			if err != nil {
				t.Fatal(err)
			}
			for _, n := range l.Nodes {
				used[n] = true
			}
			time.Sleep(100 * time.Millisecond)
		}
		if delete(used, 1); len(used) > peers || len(used) < peers/2 {
			t.Fatalf("blocks went to %d other nodes, want about %d and no more", len(used), peers)
		}
		for n := range used {
			c.Cut(n, true)
		}
		if l := write(t, c, 1, ino, 0, []byte("x")); len(l.Nodes) != file.Replicas {
			t.Errorf("with all peers down the block is on %v", l.Nodes)
		}
	})
}

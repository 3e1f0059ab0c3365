package data_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	machine "missingos/storage/machine/data"
)

func (x tree) setReplicas(dir string, n int32) {
	x.t.Helper()
	x.must(x.d.Configure(x.ctx(), x.ino(dir), file.Settings{Replicas: n}))
}

// writeInLayout makes a file of one block, as a mount does.
func (x tree) writeInLayout(name string, content []byte) file.Location {
	x.t.Helper()
	x.run("create " + name)
	a, err := x.find(name)
	x.must(err)
	l, err := x.d.WriteDurable(file.WithLayout(x.ctx(), a.Layout), a.Ino, content)
	x.must(err)
	pieces := []file.Piece{{Len: int64(len(content)), Block: l.Block}}
	_, err = x.d.Commit(x.ctx(), file.Commit{Ino: a.Ino, Blocks: []file.Location{l}, Pieces: pieces})
	x.must(err)
	return l
}

func (x tree) awaitCopies(what string, l file.Location, n int, not ...dc.NodeID) {
	x.t.Helper()
	wait(x.t, what, func() bool { return isOn(x.t, x.c, l.Block, n, not...) })
}

func withCare(t *testing.T, nodes int, test func(tree), opts ...datatest.Option) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, nodes, append(opts, datatest.Care(-1))...), 2)
		x.run("mkdir top", "mkdir top/sub")
		test(x)
	})
}

func TestReplicasHoldForNewAndOldBlocks(t *testing.T) {
	withCare(t, 5, func(x tree) {
		content := noise(1, 20_000)
		old := x.writeInLayout("top/sub/old", content)
		for _, n := range []int{1, 5, 2} {
			x.setReplicas("top", int32(n))
			if l := x.writeInLayout("top/new", content); len(l.Nodes) != n {
				t.Errorf("written to %v, want %d nodes", l.Nodes, n)
			}
			x.awaitCopies("the old block", old, n)
			readsAs(x.t, x.c, x.ino("top/sub/old"), content)
			x.must(x.d.SyncBlocks(x.ctx(), x.ino("top/sub/old"), []file.Location{old}))
			wait(x.t, "status", func() bool {
				st, err := x.d.Care(x.ctx())
				x.must(err)
				c := st.Copies
				return len(c) == 1 && int(c[0].Copies) == n && c[0].Few(st.Wanted)+st.Short == 0
			})
			out, err := x.d.Check(x.ctx(), 0, &dcpb.DataCheckRequest{Part: "blocks"})
			if x.must(err); len(out.Findings) > 0 {
				t.Errorf("with %d replicas the check finds %v", n, out.Findings)
			}
		}
		x.awaitCopies("a writer that knows no layout", write(x.t, x.c, 3, x.ino("top/new"), 0, content), 2)
		x.run("rename top/sub sub")
		x.awaitCopies("moved out", old, 3)
		if err := x.d.Configure(x.ctx(), file.Root, file.Settings{Replicas: 6}); !errors.Is(err, dc.Invalid) {
			t.Errorf("more replicas than nodes: %v", err)
		}
	})
}

func TestReplicasAreKeptByDrainAndRepair(t *testing.T) {
	withCare(t, 5, func(x tree) {
		x.setReplicas("top", 1)
		l := x.writeInLayout("top/f", noise(1, 20_000))
		x.c.Say(2, data.Member{Up: true, Drain: true})
		x.awaitCopies("drained", l, 1, 2)
		x.setReplicas("top", 2)
		x.awaitCopies("raised", l, 2, 2)
		dead := slices.Max(holders(x.t, x.c, l.Block))
		x.c.Say(dead, data.Member{Dead: true})
		x.awaitCopies("repaired", l, 2, 2, dead)
	})
}

func TestReplicasAreNotReducedToADamagedCopy(t *testing.T) {
	for good := range dc.NodeID(2) {
		withCare(t, 3, func(x tree) {
			content := noise(1, 20_000)
			var all []file.Location
			for i, name := range []string{"top/a", "top/b", "top/c"} {
				content = noise(uint64(i), len(content))
				all = append(all, x.writeInLayout(name, content))
				for _, n := range slices.Delete(x.c.Nodes(), int(good), int(good)+1) {
					flip(x.t, x.c, n, content)
				}
			}
			x.setReplicas("top", 1)
			for _, l := range all {
				x.awaitCopies("one good copy", l, 1)
			}
		})
	}
}

func TestReplicasOfASnapshotStayUntilItIsDropped(t *testing.T) {
	withCare(t, 3, func(x tree) {
		l := x.writeInLayout("top/f", noise(1, 20_000))
		_, err := x.d.TakeSnapshot(x.ctx(), file.Snapshot{Root: x.ino("top"), Name: "s"})
		x.must(err)
		x.setReplicas("top", 1)
		time.Sleep(5 * time.Second)
		x.awaitCopies("in a snapshot", l, 3)
		x.must(x.d.DropSnapshot(x.ctx(), x.ino("top"), "s"))
		x.awaitCopies("after the drop", l, 1)
	})
}

func TestReplicasReachOtherGroupsWhateverStepFails(t *testing.T) {
	var l file.Location
	atEveryStep(t, func(x tree) {
		x.dirIn(0, "a")
		x.dirIn(1, "a/b")
		l = x.writeInLayout("a/b/f", []byte("content"))
	}, func(x tree) error {
		if err := x.d.Configure(x.ctx(), x.ino("a"), file.Settings{Replicas: 2}); err != nil {
			return err
		}
		time.Sleep(30 * time.Second)
		return x.c.Groups[1].Local(func(rd storage.Reader) error {
			if h, _ := machine.Held(rd, l.Block); h.Layout.Replicas() != 2 {
				return errors.New("the setting has not reached the block")
			}
			return nil
		})
	})
}

func TestReplicasMoveWithTheirSlot(t *testing.T) {
	withCare(t, 3, func(x tree) {
		x.dirIn(1, "a")
		x.setReplicas("a", 1)
		l := x.writeInLayout("a/f", []byte("content"))
		x.move("a", 2)
		time.Sleep(5 * time.Second)
		x.awaitCopies("after the move", l, 1)
		x.run("rename a/f f")
		x.awaitCopies("in another group's directory", l, 3)
	}, datatest.Groups(groups))
}

func TestCompressOffHoldsForWritesAndRepairs(t *testing.T) {
	withCare(t, 4, func(x tree) {
		x.must(x.d.Configure(x.ctx(), x.ino("top"), file.Settings{Compress: file.Off}))
		x.must(x.d.Configure(x.ctx(), x.ino("top/sub"), file.Settings{Compress: file.On}))
		text := bytes.Repeat([]byte("0123456789"), 60_000)
		all := []file.Location{
			x.writeInLayout("top/chained", text), x.writeInLayout("top/small", text[:60_000]),
			x.writeInLayout("top/sub/compressed", text),
		}
		x.setReplicas("top", 4)
		for _, l := range all {
			x.awaitCopies("a fourth copy", l, 4)
		}
		for _, n := range x.c.Nodes() {
			if used := x.c.Store(n).Stats().Bytes; used < 660_000 || used > 700_000 {
				t.Errorf("%s stores %d bytes, want a little more than 660000", n, used)
			}
		}
	}, datatest.Compressed())
}

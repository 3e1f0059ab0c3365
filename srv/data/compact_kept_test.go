package data_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const databasePageBytes = 8 * dc.KiB

// A database is a file whose pages are overwritten at random.
type database struct {
	*testing.T
	c      *datatest.Cluster
	ino    file.Ino
	want   []byte
	random *rand.Rand
	seen   map[file.BlockID]bool
}

func newDatabase(t *testing.T, size int, opts ...datatest.Option) *database {
	d := &database{T: t, c: datatest.New(t, 1, opts...), want: noise(0, size), seen: map[file.BlockID]bool{}}
	d.ino, d.random = create(t, d.c, "f").Ino, rand.New(rand.NewPCG(1, 2))
	for off := 0; off < size; off += dc.MaxBlockBytes {
		write(t, d.c, 1, d.ino, int64(off), bytes.Clone(d.want[off:][:dc.MaxBlockBytes]))
	}
	d.newPercent()
	return d
}

func (d *database) must(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

// update overwrites 8% of the pages, and waits for compaction.
func (d *database) update() {
	pages := d.random.Perm(len(d.want) / databasePageBytes)
	for some := range slices.Chunk(pages[:len(pages)*8/100], 128) {
		slices.Sort(some)
		content := noise(d.random.Uint64(), len(some)*databasePageBytes)
		l, err := d.c.Client(1).WriteBlock(as(d.T, 1), d.ino, bytes.Clone(content))
		d.must(err)
		commit := file.Commit{Ino: d.ino, Mtime: 1, Blocks: []file.Location{l}}
		for i, page := range some {
			p := file.Piece{Off: int64(page * databasePageBytes), Len: databasePageBytes, Block: l.Block}
			p.BlockOff = int64(i * databasePageBytes)
			copy(d.want[p.Off:][:p.Len], content[p.BlockOff:])
			commit.Pieces = append(commit.Pieces, p)
		}
		_, err = d.c.Client(1).Commit(as(d.T, 1), commit)
		d.must(err)
		time.Sleep(100 * time.Millisecond)
	}
	time.Sleep(20 * time.Second)
}

func (d *database) extents() (all []file.Extent) {
	for from := int64(0); from < int64(len(d.want)); {
		page, err := d.c.Client(1).Content(as(d.T, 1), d.ino, from)
		d.must(err)
		all, from = append(all, page.Extents...), page.To
	}
	return all
}

// newPercent is what a snapshot or backup adds to the one at the last call, as a share of the file.
func (d *database) newPercent() int {
	var added int
	for _, e := range d.extents() {
		if size, _ := d.c.Store(1).Size(e.Block); !d.seen[e.Block] {
			d.seen[e.Block], added = true, added+size
		}
	}
	return 100 * added / len(d.want)
}

func (d *database) snapshot(root file.Ino, name string) {
	_, err := d.c.Client(1).TakeSnapshot(as(d.T, 1), file.Snapshot{Root: root, Name: name})
	d.must(err)
}

func TestOnlyAFileInASnapshotIsSparedCompaction(t *testing.T) {
	for _, inside := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			d := newDatabase(t, 8*dc.MiB)
			x := treeOf(t, d.c, 1)
			if x.run("mkdir other"); inside {
				d.snapshot(file.Root, "older")
			}
			d.snapshot(x.ino("other"), "newer")
			for range 4 {
				d.update()
			}
			if got := d.newPercent(); got <= 32 != inside {
				t.Errorf("in a snapshot: %v; %d%% of the file are new", inside, got)
			}
		})
	}
}

// The file is overwritten 2.4 times, which takes compaction through it more than once.
func TestEachSnapshotOrBackupOfADatabaseCostsAboutItsChanges(t *testing.T) {
	for name, opts := range map[string][]datatest.Option{"backups": {datatest.BackedUp()}, "snapshots": nil} {
		synctest.Test(t, func(t *testing.T) {
			d := newDatabase(t, 100*dc.MiB, opts...)
			var added, stored []int
			for round := range 30 {
				if name == "snapshots" {
					if d.snapshot(file.Root, fmt.Sprint(round)); round > 0 {
						d.must(d.c.Client(1).DropSnapshot(as(t, 1), file.Root, fmt.Sprint(round-1)))
					}
				}
				d.update()
				added = append(added, d.newPercent())
				stored = append(stored, 100*int(d.c.Store(1).Stats().Bytes)/len(d.want))
			}
			t.Logf("%s, in %% of the file: added %v, stored %v; %d extents", name, added, stored, len(d.extents()))
			if slices.Max(added) > 20 || slices.Max(stored) > 300 {
				t.Error("want at most 20% added, and 300% stored")
			}
			got := make([]byte, len(d.want))
			for _, e := range d.extents() {
				_, err := d.c.Client(1).ReadBlock(as(t, 1), d.ino, e.Block, e.Nodes, e.BlockOff, got[e.Off:e.End()])
				d.must(err)
			}
			if !bytes.Equal(got, d.want) {
				t.Error("the file has changed")
			}
		})
	}
}

func TestCompactionGoesOnAfterADamagedBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDatabase(t, 12*dc.MiB)
		short, err := d.c.Client(1).WriteBlock(as(t, 1), d.ino, noise(1, dc.MiB))
		d.must(err)
		short.Bytes = 2 * dc.MiB
		_, err = d.c.Client(1).Commit(as(t, 1), file.Commit{
			Ino: d.ino, Blocks: []file.Location{short}, Pieces: []file.Piece{{Len: 2 * dc.MiB, Block: short.Block}},
		})
		d.must(err)
		for range 6 {
			d.update()
		}
		last := slices.DeleteFunc(d.extents(), func(e file.Extent) bool { return e.Off < 8*dc.MiB })
		if len(last) > 256 {
			t.Errorf("the last third has %d extents", len(last))
		}
	})
}

func TestCompactionGoesOnWhenTheSnapshotIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDatabase(t, 40*dc.MiB)
		d.snapshot(file.Root, "s")
		for range 10 {
			d.update()
		}
		d.must(d.c.Client(1).DropSnapshot(as(t, 1), file.Root, "s"))
		time.Sleep(5 * time.Minute)
		if stored := 100 * int(d.c.Store(1).Stats().Bytes) / len(d.want); stored > 150 {
			t.Errorf("the blocks take %d%% of the file", stored)
		}
	})
}

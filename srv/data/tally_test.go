package data_test

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

func (x tree) tally(dir string, plain bool) file.Tally {
	x.t.Helper()
	t := x.d.Tally(x.ino(dir), plain)
	defer t.Close()
	sum, err := t.Run(x.ctx())
	x.must(err)
	return sum
}

// du counts by listing.
func (x tree) du(dir file.Ino, seen map[file.Ino]bool) file.Tally {
	sum := file.Tally{Files: 1, Dirs: 1}
	for _, e := range x.list(dir) {
		if a := e.Attr; a.IsDir() {
			sum.Add(x.du(a.Ino, seen))
		} else if !seen[a.Ino] {
			seen[a.Ino] = true
			sum.Add(file.Tally{Files: 1, Bytes: a.Allocated, Size: a.Size})
		}
	}
	return sum
}

func (x tree) wantTallyAsDu(dir string) {
	x.t.Helper()
	if got, want := x.tally(dir, false), x.du(x.ino(dir), map[file.Ino]bool{}); got != want {
		x.t.Errorf("%s: got %+v, want %+v", dir, got, want)
	}
}

func TestATallyIsWhatListingFindsAfterRandomChanges(t *testing.T) {
	for range rounds(3) {
		synctest.Test(t, func(t *testing.T) {
			x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups)), 2)
			x.must(x.d.Spread(x.ctx(), groups, file.SpreadAll))
			ops := []string{"mkdir", "mkdir", "mkdir", "create", "create", "append", "append", "link", "link", "rename", "exchange", "unlink"}
			for range 150 {
				names := x.dump()
				_ = x.do(ops[rand.N(len(ops))] + " " + anyName(names) + " " + anyName(names)) // many are refused
			}
			_ = x.do("remove-tree " + anyName(x.dump()))
			time.Sleep(time.Minute)
			x.wantTallyAsDu(".")
			for _, e := range x.list(file.Root) {
				if e.Attr.IsDir() {
					x.wantTallyAsDu(e.Name)
				}
			}
		})
	}
}

// many makes more than a page of names: directories of all groups side by side, and files of which each tenth has a second name in another directory.
func (x tree) many() (want file.Tally) {
	x.must(x.d.Spread(x.ctx(), groups, file.SpreadAll))
	x.run("mkdir top", "mkdir top/flat")
	const dirs, files = 300, file.TallyPage + 300
	for i := range dirs {
		x.run(fmt.Sprint("mkdir top/", i))
	}
	for i := range files {
		name := fmt.Sprint("top/flat/", i)
		if x.run("create " + name); i%10 == 0 {
			x.run("append "+name, fmt.Sprint("link ", name, " top/", i%dirs, "/", i))
			want.Bytes++
		}
	}
	return file.Tally{Files: 2 + dirs + files, Dirs: 2 + dirs, Bytes: want.Bytes, Size: want.Bytes}
}

func TestATallyOutlastsInterruptsNewLeadersAndMovesOfSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w weather
		var interrupt context.CancelFunc
		x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups), datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
			if _, ok := q.(*dcpb.DataTallyRequest); ok {
				time.Sleep(time.Second)
				if rand.N(2) == 0 {
					defer interrupt()
					_ = deliver(ctx)
					return errLost
				}
			}
			return w.between(ctx, q, deliver)
		})), 2)
		want := x.many()
		top := x.ino("top")
		stop := w.start(x)
		defer stop()
		for n := 0; n < 3 || w.done.Load() < 3; n++ {
			tally := x.d.Tally(top, false)
			for {
				var ctx context.Context
				ctx, interrupt = context.WithCancel(x.ctx())
				got, err := tally.Run(ctx)
				if interrupt(); err == nil && got != want {
					t.Fatalf("got %+v, want %+v", got, want)
				} else if err == nil {
					break
				} else if kind := dc.KindOf(err); kind != dc.Interrupted && kind != dc.Unavailable {
					t.Fatal(err)
				}
			}
			tally.Close()
		}
	})
}

func TestATallyTellsNothingOfWhatItsReaderMayNotList(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups)), 2)
		x.must(x.d.Spread(x.ctx(), groups, file.SpreadAll))
		ada := x.by(1001)
		ada.run("mkdir top")
		for _, mode := range []uint32{0o755, 0o711, 0o744, 0o700} {
			dir := fmt.Sprintf("top/%o", mode)
			ada.run("mkdir "+dir, "mkdir "+dir+"/open", "create "+dir+"/open/f", "append "+dir+"/open/f")
			_, err := x.d.SetAttr(x.ctx(), x.ino(dir), file.SetAttr{Mode: &mode})
			x.must(err)
		}
		all, some := file.Tally{Files: 13, Dirs: 9, Bytes: 4, Size: 4}, file.Tally{Files: 7, Dirs: 6, Bytes: 1, Size: 1, Unlisted: 3}
		for name, c := range map[string]struct{ got, want file.Tally }{
			"the owner":                 {ada.tally("top", false), all},
			"root":                      {x.tally("top", false), all},
			"another":                   {x.by(1002).tally("top", false), some},
			"root without capabilities": {x.tally("top", true), some},
		} {
			if c.got != c.want {
				t.Errorf("%s: got %+v, want %+v", name, c.got, c.want)
			}
		}
	})
}

func TestSizesOfSparseFilesDoNotOverflow(t *testing.T) {
	sum := file.Tally{Size: math.MaxInt64 - 1}
	if sum.Add(sum); sum.Size != math.MaxInt64 {
		t.Errorf("got %d", sum.Size)
	}
}

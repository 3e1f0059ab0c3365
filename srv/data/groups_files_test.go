package data_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	machine "missingos/storage/machine/data"
)

// spread runs a test in a bubble, on the directories of [apart] as node 2 sees them.
func spread(t *testing.T, test func(x tree), opts ...datatest.Option) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3, append(opts, datatest.Groups(groups))...), 2)
		apart(x)
		test(x)
	})
}

func (x tree) move(name string, to int) {
	x.t.Helper()
	x.must(x.d.Move(x.ctx(), int(x.ino(name).Slot()), to))
}

// collect has every node delete what it takes for unreferenced, however young, and gives how many blocks are left on all.
func (x tree) collect() (left int) {
	for _, n := range x.c.Nodes() {
		_, _ = x.c.Blocks(n).CollectOrphans(x.ctx(), x.c.Client(n), 0)
		left += x.c.Store(n).Stats().Blocks
	}
	return left
}

func (x tree) names() (all []string) {
	for _, line := range x.dump() {
		all = append(all, strings.Fields(line)[0])
	}
	return all
}

func TestAChangeWithinAGroupAsksNoOther(t *testing.T) {
	var asked atomic.Int64
	spread(t, func(x tree) {
		x.must(x.d.Spread(x.ctx(), 0, file.SpreadTop))
		x.dirIn(1, "1/sub")
		time.Sleep(time.Minute)
		asked.Store(0)
		x.run("mkdir 1/sub/a", "mkdir 1/sub/b", "mkdir 1/sub/a/d", "create 1/sub/a/f", "append 1/sub/a/f", "link 1/sub/a/f 1/sub/b/f", "unlink 1/sub/a/f",
			"rename 1/sub/b/f 1/f", "rename 1/sub/a/d 1/sub/b/d", "rmdir 1/sub/b/d")
		if n := asked.Load(); n != 0 {
			x.t.Errorf("other groups were asked %d times", n)
		}
	}, datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
		if _, ok := q.(*dcpb.DataCommandRequest); ok {
			asked.Add(1)
		}
		return deliver(ctx)
	}))
}

func TestWhichDirectoriesAreSpread(t *testing.T) {
	spread(t, func(x tree) {
		x.must(x.d.Spread(x.ctx(), 0, file.SpreadTop))
		groupsOf := func(dir string, from, to int) int {
			seen := map[int]bool{}
			for i := from; i < to; i++ {
				x.run(fmt.Sprint("mkdir ", dir, "/n", i))
				seen[x.d.GroupOf(x.ino(fmt.Sprint(dir, "/n", i)).Slot())] = true
			}
			return len(seen)
		}
		got := []int{groupsOf(".", 0, 40), groupsOf("1", 0, 40), groupsOf("1/d", 0, file.SpreadWide), groupsOf("1/d", 1000, 1040)}
		x.must(x.d.Spread(x.ctx(), 0, file.SpreadNone))
		if got, want := append(got, groupsOf("2", 0, 40)), []int{groups, groups, 1, groups, 1}; !slices.Equal(got, want) {
			x.t.Errorf("they lie in %v groups, want %v", got, want)
		}
	})
}

func TestADirectoryStaysWithItsParentWhileTheOtherGroupIsDown(t *testing.T) {
	spread(t, func(x tree) {
		x.c.Groups[2].Resign()
		for i := range 20 {
			x.run(fmt.Sprint("mkdir 0/n", i), fmt.Sprint("create 0/n", i, "/f"))
		}
		x.c.Groups[2].Lead()
		x.rest()
	})
}

func TestBlocksOfEveryGroupAreKeptUntilTheirFilesGo(t *testing.T) {
	spread(t, func(x tree) {
		for g := range groups {
			write(x.t, x.c, 1, x.ino(fmt.Sprint(g, "/f")), 0, []byte("in a block"))
		}
		kept := func(when string, want int) {
			x.t.Helper()
			if time.Sleep(5 * time.Minute); x.collect() != want*file.Replicas {
				x.t.Fatalf("%s there are %d copies of %d blocks", when, x.collect(), want)
			}
		}
		kept("at first", 3)
		x.c.Groups[2].Resign()
		kept("while a group is down", 3)
		x.c.Groups[2].Lead()
		x.move("1/f", 2)
		x.move("0/f", 1)
		kept("after moves", 3)
		x.run("rename 0/f 1/f", "unlink 2/f")
		if time.Sleep(time.Minute); x.c.Store(1).Stats().Blocks != 1 {
			x.t.Errorf("%d blocks are left of one file", x.c.Store(1).Stats().Blocks)
		}
		readsAs(x.t, x.c, x.ino("1/f"), []byte("in a block"))
		x.rest()
	})
}

func TestABlockIsKeptWhoseSlotMovesWhileTheGroupsAreAsked(t *testing.T) {
	var armed atomic.Bool
	var move func()
	answered := make(chan struct{}, 1)
	spread(t, func(x tree) {
		write(x.t, x.c, 1, x.ino("1/f"), 0, []byte("in a block"))
		time.Sleep(time.Minute)
		move = func() { x.move("1/f", 2); time.Sleep(time.Second) }
		armed.Store(true)
		if left := x.collect(); left != file.Replicas || armed.Load() {
			x.t.Errorf("%d copies are left", left)
		}
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		q, ok := request.(*dcpb.DataHeldRequest)
		switch {
		case !ok || !armed.Load():
		case dc.GroupID(q.Header.Group) == datatest.Group+2: // before it has the slot
			defer func() { answered <- struct{}{} }()
		case dc.GroupID(q.Header.Group) == datatest.Group+1: // when it has it no more
			<-answered
			armed.Store(false)
			move()
		}
		return deliver(ctx)
	}))
}

func TestEveryGroupCaresForItsBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 4, datatest.Groups(groups), datatest.Care(-1)), 2)
		apart(x)
		var blocks []file.BlockID
		for g := range groups {
			blocks = append(blocks, write(t, x.c, 4, x.ino(fmt.Sprint(g, "/f")), 0, []byte("in a block")).Block)
		}
		x.c.Say(4, data.Member{Dead: true})
		x.move("1/f", 0)
		time.Sleep(10 * time.Second)
		for g, id := range blocks {
			if !isOn(t, x.c, id, file.Replicas, 4) {
				t.Errorf("the block of %d/f is on %v", g, holders(t, x.c, id))
			}
		}
		x.c.Say(4, data.Member{Up: true})
		time.Sleep(time.Second)
		if st, err := x.d.Care(x.ctx()); err != nil || st.Blocks != groups {
			t.Errorf("the status is %v, %v", st, err)
		}
	})
}

func TestASlotMovesWhileItIsWritten(t *testing.T) {
	var w weather
	spread(t, func(x tree) {
		dir := x.ino("1")
		for i := range 1500 { // several parcels
			x.run(fmt.Sprint("create 1/old", i))
		}
		stop := w.start(x)
		const writes = 150
		var writers sync.WaitGroup
		for n := range dc.NodeID(3) {
			y := treeOf(x.t, x.c, n+1)
			writers.Go(func() {
				for i := range writes {
					err := errors.Join(y.do("append 1/f"), y.do(fmt.Sprint("create 1/new", uint64(n), "-", i)), y.do(fmt.Sprint("unlink 1/old", int(n)*writes+i)))
					if err != nil {
						x.t.Error(err)
					}
				}
			})
		}
		for to := range 6 {
			x.must(x.d.Move(x.ctx(), int(dir.Slot()), (to+2)%groups))
		}
		writers.Wait()
		stop()
		if a, err := x.find("1/f"); err != nil || a.Size != 3*writes {
			x.t.Errorf("%d appends have left %d bytes, %v", 3*writes, a.Size, err)
		}
		if got, want := len(x.dump()), 4*groups+1500; got != want {
			x.t.Errorf("there are %d names, want %d", got, want)
		}
		x.rest()
	}, datatest.Through(w.between))
}

func TestANodeGivesUpWhatItHoldsOfASlotThatMoves(t *testing.T) {
	spread(t, func(x tree) {
		ino := x.ino("1/f")
		leased(x.t, x.c, 3, ino)
		x.move("1/f", 2)
		x.run("append 1/f")
		if a, err := x.c.Client(3).Stat(as(x.t, 3), ino, 0); err != nil || a.Size != 1 {
			x.t.Errorf("another node sees %d bytes, %v", a.Size, err)
		}
	})
}

func TestAnOpenFileOutlivesItsNameInAnyGroup(t *testing.T) {
	spread(t, func(x tree) {
		y := treeOf(x.t, x.c, 3)
		opened := y.ino("1/f")
		time.Sleep(time.Minute) // no leader is new
		_, err := y.d.Open(y.ctx(), opened, 4)
		x.must(err)
		found, _, err := y.d.Make(y.ctx(), file.Make{Dir: y.ino("0"), Name: "g", Mode: file.Regular | 0o644, Open: true})
		x.must(err)
		x.run("rename 2/f 1/f", "unlink 0/g")
		x.must(x.d.Move(x.ctx(), int(opened.Slot()), 0)) // before any report
		for range 8 {
			time.Sleep(file.OpenReport)
			x.must(y.d.Report(y.ctx()))
		}
		for _, ino := range []file.Ino{opened, found.Ino} {
			if a, err := y.d.Stat(y.ctx(), ino, 0); err != nil || a.Nlink != 0 {
				x.t.Errorf("the open file has %d links, %v", a.Nlink, err)
			}
			y.d.Closed(ino)
		}
		x.must(y.d.Report(y.ctx()))
		x.rest()
	})
}

func TestATreeInSeveralGroupsIsRemovedAsFarAsItsCallerMay(t *testing.T) {
	spread(t, func(x tree) {
		user := x.by(7)
		user.dirIn(1, "0/top")
		user.dirIn(2, "0/top/a")
		user.dirIn(0, "0/top/a/b")
		user.dirIn(0, "0/top/z")
		for i := range 2 * file.PruneNames {
			user.run(fmt.Sprint("create 0/top/a/", i))
		}
		user.run("link 2/f 0/top/z/other")
		x.dirIn(1, "0/top/a/b/roots")
		x.run("create 0/top/a/b/roots/kept", "close 0/top/a/b/roots")
		user.run("remove-tree 0/top")
		newLeaders(x.c)
		x.rest()
		got := slices.DeleteFunc(x.names(), func(name string) bool { return !strings.Contains(name, "top") })
		if diff := cmp.Diff(got, []string{"0/top", "0/top/a", "0/top/a/b", "0/top/a/b/roots", "0/top/a/b/roots/kept"}); diff != "" {
			x.t.Errorf("-got +want:\n%s", diff)
		}
		user.run("remove-tree 0/top")
		x.run("remove-tree 0") // so what is left has no home
		x.rest()
		if _, err := x.find(file.LostAndFound + "/top/a/b/roots/kept"); err != nil {
			x.t.Errorf("%v; there are %q", err, x.names())
		}
	})
}

func TestWhatIsMovedOutOfATreeInTimeStays(t *testing.T) {
	var held atomic.Bool
	spread(t, func(x tree) {
		x.dirIn(2, "1/d/deep")
		x.dirIn(0, "1/d/deep/deeper")
		x.run("create 1/d/deep/deeper/f")
		parent := x.ino("1/d")
		held.Store(true)
		x.run("remove-tree 1")
		time.Sleep(time.Second)
		_, err := x.d.Rename(x.ctx(), parent, "deep", file.Root, "saved", 0)
		x.must(err)
		time.Sleep(10 * time.Second) // the step that was under way is given up
		held.Store(false)
		x.rest()
		x.ino("saved/deeper/f")
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if c := commandOf(request); held.Load() && c.GetPrune() != nil && file.FirstGroup(file.Ino(c.GetPrune().Top).Slot()) == 0 {
			return errLost
		}
		return deliver(ctx)
	}))
}

// The step for the other group is on its way when a directory above its part is moved out.
func TestAStepThatIsLateTakesNothingFromWhatWasMovedOut(t *testing.T) {
	for name, late := range map[string]func(*command.DataCommand) bool{
		"the emptying": func(c *command.DataCommand) bool { return c.GetPrune().GetPart() != nil },
		"the name":     func(c *command.DataCommand) bool { return c.GetUnlink() != nil },
	} {
		t.Run(name, func(t *testing.T) {
			var rescue atomic.Pointer[func()]
			spread(t, func(x tree) {
				x.dirIn(1, "0/top")
				x.dirIn(1, "0/top/p")
				x.dirIn(2, "0/top/p/d")
				kept := "saved/d"
				if name == "the emptying" {
					x.run("create 0/top/p/d/f")
					kept += "/f"
				}
				top := x.ino("0/top")
				rescue.Store(new(func() {
					if _, err := x.d.Rename(x.ctx(), top, "p", file.Root, "saved", 0); err != nil {
						x.t.Error(err)
					}
				}))
				x.run("remove-tree 0/top")
				x.rest()
				x.ino(kept)
			}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
				if late(commandOf(request)) {
					if now := rescue.Swap(nil); now != nil {
						(*now)()
					}
				}
				return deliver(ctx)
			}))
		})
	}
}

func TestALoanThatWasRecalledIsNotUsed(t *testing.T) {
	var lends atomic.Int64
	spread(t, func(x tree) {
		time.Sleep(time.Minute)
		lends.Store(2)
		x.run("rename 0/g 2/new") // the directory's loan grows old while the file's is on its way
		x.ino("2/new")
		if x.rest(); lends.Load() >= 0 {
			x.t.Error("nothing was borrowed anew")
		}
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if commandOf(request).GetLend() != nil && lends.Add(-1) == 0 {
			time.Sleep(2900 * time.Millisecond)
		}
		return deliver(ctx)
	}))
}

func commandOf(request any) *command.DataCommand {
	c := &command.DataCommand{}
	if q, ok := request.(*dcpb.DataCommandRequest); !ok || proto.Unmarshal(q.Command, c) != nil {
		return nil
	}
	return c
}

func TestAnOldFencingTokenChangesNothingInAGroupThatKnowsANewer(t *testing.T) {
	spread(t, func(x tree) {
		under := func(token uint64) context.Context { return dc.WithFence(x.ctx(), dc.Fence{Lock: "l", Token: token}) }
		f := x.ino("1/f")
		_, _, err := x.d.Append(under(6), file.Append{Ino: f, Inline: []byte("new"), Mtime: 1})
		x.must(err)
		_, err = x.d.Rename(under(5), x.ino("0"), "f", x.ino("1"), "f", 0)
		is(x.t, err, dc.Stale)
		x.move("1/f", 2)
		_, _, err = x.d.Append(under(5), file.Append{Ino: f, Inline: []byte("old"), Mtime: 1})
		is(x.t, err, dc.Stale)
	})
}

func TestLocksOfFilesInAnyGroupExcludeAndHavePaths(t *testing.T) {
	spread(t, func(x tree) {
		x.run("create 1/d/locked")
		l := wholeFile(x.ino("1/d/locked"))
		x.must(x.d.Lock(x.ctx(), l, false))
		x.move("1/d", 1)
		is(x.t, x.c.Client(3).Lock(as(x.t, 3), l, false), dc.Again)
		if all, err := x.d.Locks(x.ctx()); err != nil || len(all) != 1 || all[0].Path != "1/d/locked" {
			x.t.Errorf("the locks are %v, %v", all, err)
		}
	})
}

// lose deletes the rows of an inode that pick selects, as only a faulty version could.
func (x tree) lose(ino file.Ino, name string, pick func(key []byte) bool) {
	x.forge(ino, name, func(rows []*command.DataRow) (lost []*command.DataRow) {
		for _, r := range rows {
			if pick(r.Key) {
				lost = append(lost, &command.DataRow{Key: r.Key, Deleted: true})
			}
		}
		return lost
	})
}

// forge borrows the rows of an inode and of one of its entries, and has those written that change gives.
func (x tree) forge(ino file.Ino, name string, change func([]*command.DataRow) []*command.DataRow) {
	ask := func(c *command.DataCommand) *command.DataResult {
		c.Version = machine.SpreadVersion
		body, err := proto.Marshal(c)
		x.must(err)
		body, err = x.d.Command(x.ctx(), x.d.GroupOf(ino.Slot()), body)
		res := &command.DataResult{}
		x.must(errors.Join(err, proto.Unmarshal(body, res)))
		return res
	}
	l := ask(&command.DataCommand{Op: &command.DataCommand_Lend{Lend: &command.DataLend{Id: rand.Uint64(), Ino: uint64(ino), Names: [][]byte{[]byte(name)}}}}).Loan
	s := &command.DataSettle{Id: l.Id, Rows: change(l.Rows)}
	ask(&command.DataCommand{Op: &command.DataCommand_Settle{Settle: s}})
}

func TestTheCheckFindsANameThatHasOnlyOneHalfAndRepairsIt(t *testing.T) {
	spread(t, func(x tree) {
		time.Sleep(time.Minute)
		unnamed := x.ino("1/g")
		x.lose(x.ino("0/d"), "", func([]byte) bool { return true })
		x.lose(x.ino("1"), "g", func(k []byte) bool { return strings.HasSuffix(string(k), "g") && len(k) == 12 })
		found := strings.Join(x.findings(false), "\n")
		if !strings.Contains(found, `"d": inode`) || !strings.Contains(found, `has no entry "g"`) {
			x.t.Errorf("the check finds\n%s", found)
		}
		x.findings(true)
		if left := x.findings(false); len(left) > 0 {
			x.t.Errorf("after the repair the check finds %q", left)
		}
		if _, err := x.find("0/d"); !errors.Is(err, dc.NotFound) {
			x.t.Errorf("the name of the lost directory: %v, want that it is gone", err)
		}
		if got := x.ino(file.LostAndFound + "/g"); got != unnamed {
			x.t.Errorf("lost+found has %s, want %s", got, unnamed)
		}
	})
}

func TestATreeTakesNoFileOfAnotherGroupThatHasItsOnlyNameElsewhere(t *testing.T) {
	spread(t, func(x tree) {
		time.Sleep(time.Minute)
		dir, kept := x.ino("1"), x.ino("1/g")
		var entry []*command.DataRow
		x.forge(dir, "g", func(rows []*command.DataRow) []*command.DataRow {
			entry = slices.DeleteFunc(rows, func(r *command.DataRow) bool { return !strings.HasSuffix(string(r.Key), "g") || len(r.Key) != 12 })
			return nil
		})
		x.run("rename 1/g saved")
		x.forge(dir, "g", func([]*command.DataRow) []*command.DataRow { return entry })
		x.run("remove-tree 1")
		time.Sleep(time.Minute)
		if a, err := x.find("saved"); len(entry) != 1 || err != nil || a.Ino != kept || a.Nlink != 1 {
			x.t.Errorf("with %d forged entries the file is %+v, %v", len(entry), a, err)
		}
	})
}

// Each would pass the places of its blocks on to the other, and could undo a relocation there.
func TestTwoGroupsThatGiveEachOtherASlotTakeTurns(t *testing.T) {
	var sent, taken atomic.Int64
	spread(t, func(x tree) {
		var movers sync.WaitGroup
		for from, to := range map[string]int{"1": 2, "2": 1} {
			slot := x.ino(from).Slot()
			movers.Go(func() {
				err := x.d.Move(x.ctx(), int(slot), to)
				if x.groups(); err != nil || x.d.GroupOf(slot) != to { // from the groups the node learns where slots are
					x.t.Errorf("slot %d is in data/%d: %v", slot, x.d.GroupOf(slot), err)
				}
			})
		}
		if movers.Wait(); taken.Load() > 0 {
			x.t.Errorf("%d groups took rows while they gave a slot away", taken.Load())
		}
		x.rest()
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if commandOf(request).GetArrive() == nil || sent.Add(1) > 2 {
			return deliver(ctx)
		}
		time.Sleep(time.Second) // until both have begun
		err := deliver(ctx)
		if err == nil {
			taken.Add(1)
		}
		time.Sleep(time.Second) // and neither ends before the other's rows have come
		return err
	}))
}

func TestNothingIsSpreadWhileANodeIsOld(t *testing.T) {
	s := data.New(data.Config{Lease: 10 * time.Millisecond, Spread: func() error { return dc.Errorf(dc.Unsupported, "", "", "") }})
	h := alone(t, s, s.Kind())
	_, err := s.Spread(t.Context(), &dcpb.DataSpreadRequest{Header: h, Groups: 2, Dirs: file.SpreadAll})
	is(t, err, dc.Unsupported)
	_, err = s.Move(t.Context(), &dcpb.DataMoveRequest{Header: h, To: 1})
	is(t, err, dc.Unsupported)
}

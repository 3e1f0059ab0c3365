package data_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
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
	"missingos/storage/command"
	machine "missingos/storage/machine/data"
)

// unspread runs a test in a bubble, on four nodes and three groups. All that it creates lies in slot 0.
func unspread(t *testing.T, test func(x tree), opts ...datatest.Option) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 4, append(opts, datatest.Groups(groups), datatest.LongLeases())...), 2)
		x.must(x.d.Spread(x.ctx(), groups, file.SpreadNone))
		test(x)
	})
}

// splitOff moves the oldest files of a slot to a group. Another node does it, so x's own has to find out.
func (x tree) splitOff(slot int, files int64, to int) int {
	x.t.Helper()
	var got int64
	into, err := x.c.Client(3).Split(x.ctx(), slot, files, func(_ int, sum int64) { got = sum })
	if err != nil || got != files {
		x.t.Fatalf("the split took %d files of %d: %v", got, files, err)
	}
	x.must(x.c.Client(3).Move(x.ctx(), into, to))
	return into
}

func (x tree) createMany(dir string, from, to int) {
	for i := from; i < to; i++ {
		x.run(fmt.Sprint("create ", dir, "/", i))
	}
}

func (x tree) wantInodes(want ...int64) {
	x.t.Helper()
	time.Sleep(time.Second)
	var got []int64
	for _, g := range x.groups() {
		got = append(got, g.Inodes)
	}
	if !cmp.Equal(got, want) {
		x.t.Errorf("the groups have %v inodes, want %v", got, want)
	}
}

func TestOneDirectoryOfSlotZeroIsSplitOverAllGroups(t *testing.T) {
	unspread(t, func(x tree) {
		x.run("mkdir old")
		x.must(x.limit("old"))
		x.createMany("old", 0, 699)
		before, last := x.dump(), x.ino("old/598")
		slot := x.splitOff(0, 600, 1) // more than one step
		x.splitOff(slot, 200, 2)
		if diff := cmp.Diff(x.dump(), before); diff != "" || x.ino("old/598") != last {
			t.Errorf("the tree has changed: -got +want:\n%s", diff)
		}
		x.wantInodes(101, 400, 200)
		x.createMany("old", 700, 710) // where the directory is
		x.wantInodes(101, 400, 210)
		x.must(x.quotaAgrees(x.ino("old")))
		x.rest()
		x.run("remove-tree old")
		untilPruned(x.c)
		x.rest()
		x.wantInodes(1, 0, 0)
	})
}

func TestABlockThatASplitLeavesInTwoGroupsLastsAsLongAsBothFiles(t *testing.T) {
	content := []byte("in a block")
	for _, names := range [][2]string{{"a", "b"}, {"b", "a"}} {
		unspread(t, func(x tree) {
			x.run("create a", "create b")
			write(x.t, x.c, 4, x.ino("a"), 0, content)
			clone := file.Clone{From: x.ino("a"), To: x.ino("b"), Len: int64(len(content))}
			_, _, err := x.d.Clone(x.ctx(), clone)
			x.must(err)
			x.splitOff(0, 1, 1)
			if _, _, err := x.d.Clone(x.ctx(), clone); !errors.Is(err, dc.Unsupported) {
				t.Errorf("a clone between the groups: got %v, want Unsupported", err)
			}
			x.c.Say(4, data.Member{Dead: true})
			time.Sleep(10 * time.Second)
			x.c.Say(4, data.Member{Up: true})
			time.Sleep(2 * time.Minute) // a node keeps what it has just fetched
			for i, want := range []int{file.Replicas, 0} {
				readsAs(x.t, x.c, x.ino(names[1]), content)
				x.run("unlink " + names[i])
				if time.Sleep(15 * time.Second); x.collect() != want {
					t.Errorf("without %v there are %d copies, want %d", names[:i+1], x.collect(), want)
				}
			}
		}, datatest.Care(-1))
	}
}

func TestATrashFollowsItsDirectoryInAnotherGroup(t *testing.T) {
	unspread(t, func(x tree) {
		x.run("mkdir d")
		x.must(x.d.Configure(x.ctx(), x.ino("d"), file.Settings{Trash: time.Hour}))
		x.splitOff(0, 1, 1)
		x.run("close d")
		x.must(x.d.Configure(x.ctx(), x.ino("d"), file.Settings{Trash: time.Minute}))
		dir, err := x.find("d")
		x.must(err)
		trash, err := x.d.Stat(x.ctx(), dir.Trash, 0)
		if err != nil || trash.Mode != file.Dir|0o755 || x.d.GroupOfInode(trash.Ino) == x.d.GroupOfInode(dir.Ino) {
			t.Errorf("the trash is %+v, %v; want mode 755 in another group", trash, err)
		}
		x.run("rmdir d")
		x.rest()
	})
}

func TestACloneGoesOnWhenItsSourceIsSplit(t *testing.T) {
	for at := range int32(3) {
		var copies atomic.Int32
		var split func()
		unspread(t, func(x tree) {
			x.run("mkdir d", "create d/a", "mkdir d/sub", "create d/b", "create d/sub/c", "link d/a d/sub/a")
			split = func() { x.splitOff(0, 2, 1) }
			x.must(x.d.CloneTree(x.ctx(), file.TreeClone{Base: file.Root, Source: "d", Dir: file.Root, Name: "e"}))
			if len(x.names()) != 12 || x.ino("e/a") != x.ino("e/sub/a") || x.d.GroupOfInode(x.ino("d")) != 1 {
				t.Errorf("after a split before step %d there are %q", at, x.dump())
			}
			x.rest()
		}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
			q, _ := request.(*dcpb.DataCloneTreeRequest)
			if q.GetStep().GetStep() == command.DataCloneTree_STEP_COPY && copies.Add(1) == at+1 {
				split()
			}
			return deliver(ctx)
		}))
	}
}

func TestANodeForgetsASplitThatItsGroupHasLost(t *testing.T) {
	unspread(t, func(x tree) {
		x.run("create f")
		ino := x.ino("f")
		lost := file.Split{Slot: file.Slots + 1, InoRange: file.InoRange{From: ino, To: ino + 1}}
		// data/2 only serves to tell the node of a split that the others do not know, as after a recovery.
		arrive := &command.DataArrive{Step: command.DataArrive_STEP_ROWS, Splits: file.NewSplits(lost)}
		c := &command.DataCommand{Version: machine.SpreadVersion, Op: &command.DataCommand_Arrive{Arrive: arrive}}
		_, err := x.d.Command(x.ctx(), 2, command.Append(nil, c))
		x.must(err)
		x.groups()
		if x.d.SlotOf(ino) != lost.Slot {
			t.Fatal("the node has not heard of the split")
		}
		x.run("append f")
	})
}

// The keys of changed rows wait in the leader's memory, so they must not wait for the end of a long copy.
func TestChangesAreSentBeforeTheCopyOfASlotEnds(t *testing.T) {
	var meanwhile func()
	var parcels []*command.DataArrive
	unspread(t, func(x tree) {
		x.run("mkdir d")
		x.createMany("d", 0, 300)
		meanwhile = func() { x.createMany("d", -300, 0) } // their names come before the copy's position
		x.splitOff(0, 301, 1)
		if key := parcels[1].Rows[0].Key; !bytes.HasSuffix(key, []byte("-1")) {
			t.Errorf("the second parcel begins with %q, want the first new name", key)
		}
		x.wantInodes(1, 601, 0)
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		q, _ := request.(*dcpb.DataCommandRequest)
		c := &command.DataCommand{}
		if command.Unmarshal(q.GetCommand(), c) == nil && len(c.GetArrive().GetRows()) > 0 {
			if parcels = append(parcels, c.GetArrive()); len(parcels) == 1 {
				meanwhile()
			}
		}
		return deliver(ctx)
	}))
}

func TestImpossibleSplitsAreRefused(t *testing.T) {
	unspread(t, func(x tree) {
		x.run("create f")
		for _, c := range [][2]int{{0, 0}, {-1, 1}, {1, 1}, {groups, 1}, {file.Slots, 1}, {file.MaxSlots, 1}} {
			if _, err := x.d.Split(x.ctx(), c[0], int64(c[1]), nil); !errors.Is(err, dc.Invalid) {
				t.Errorf("%d files of slot %d: got %v, want Invalid", c[1], c[0], err)
			}
		}
		for to := range 2 {
			if err := x.d.Move(x.ctx(), file.Slots, to); !errors.Is(err, dc.Invalid) {
				t.Errorf("the move of a slot that no split has made: got %v, want Invalid", err)
			}
		}
	})
}

// Three nodes would have one group, and all files lie in one directory that is older than any other group.
func TestNoGroupGrowsWithoutBound(t *testing.T) {
	const full, most = 64, 5
	planned(t, func(x tree) {
		x.c.SayRoom(3)
		x.run("mkdir old")
		x.createMany("old", 0, full-2)
		x.wantGroupsAfter(2*time.Minute, 1, "while one is enough")
		made := full - 2
		for _, want := range []int{3, most} {
			x.createMany("old", made, want*full-10)
			made = want*full - 10
			x.wantGroupsAfter(45*time.Minute, want, fmt.Sprint("with ", made, " files"))
			for i, g := range x.groups() {
				if g.Inodes > full*3/2 {
					t.Errorf("data/%d has %d of %d files; the planner: %v", i, g.Inodes, made, x.planner())
				}
			}
		}
		if x.rest(); len(x.names()) != made+1 {
			t.Errorf("%d names are left of %d", len(x.names()), made+1)
		}
	}, datatest.Groups(most), datatest.Planner(data.PlannerConfig{Large: 4, Full: full}))
}

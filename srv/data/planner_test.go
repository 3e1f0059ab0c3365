package data_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// planned runs a test in a bubble, with a planner to which 3 calls a second and 50 inodes are much. Meta tells of three nodes.
func planned(t *testing.T, test func(x tree), opts ...datatest.Option) {
	synctest.Test(t, func(t *testing.T) {
		opts := append([]datatest.Option{
			datatest.Groups(groups), datatest.LongLeases(), datatest.Planner(data.PlannerConfig{Busy: 3, Large: 50}),
		}, opts...)
		test(treeOf(t, datatest.New(t, 3, opts...), 2))
	})
}

func (x tree) groups() []*dcpb.DataSpaceReply {
	x.t.Helper()
	all, err := x.d.Groups(x.ctx(), false)
	x.must(err)
	return all
}

func (x tree) planner() *dcpb.DataPlannerReply {
	x.t.Helper()
	out, err := x.d.Planner(x.ctx())
	x.must(err)
	return out
}

func (x tree) wantGroupsAfter(d time.Duration, want int, when string) {
	x.t.Helper()
	if time.Sleep(d); len(x.groups()) != want {
		x.t.Fatalf("%s there are %d groups, want %d; the planner: %v", when, len(x.groups()), want, x.planner())
	}
}

func (x tree) wantMovesAfter(d time.Duration, want uint64, when string) {
	x.t.Helper()
	time.Sleep(d)
	moves := uint64(0)
	for _, g := range x.groups() {
		moves += g.Released
	}
	if moves != want {
		x.t.Errorf("%s %d slots have moved, want %d; the planner: %v", when, moves, want, x.planner())
	}
}

// crowd spreads the files, and makes n directories in as many slots of data/1, each with some files.
func (x tree) crowd(n, files int) (dirs []string) {
	x.must(x.d.Spread(x.ctx(), len(x.c.Groups), file.SpreadTop))
	var slots []uint16
	for i := 0; len(dirs) < n; i++ {
		dir := fmt.Sprint("d", i, ".")
		if x.dirIn(1, dir); slices.Contains(slots, x.ino(dir).Slot()) {
			x.run("rmdir " + dir)
			continue
		}
		dirs, slots = append(dirs, dir), append(slots, x.ino(dir).Slot())
		for f := range files {
			x.run(fmt.Sprint("create ", dir, "/", f))
		}
	}
	return dirs
}

// use appends to a file of each directory once a second, and at the end wants all of that to be there.
func (x tree) use(dirs []string) (stop func()) {
	var over atomic.Bool
	var users sync.WaitGroup
	for _, dir := range dirs {
		before, err := x.find(dir + "/0")
		x.must(err)
		users.Go(func() {
			want := before.Size
			for ; !over.Load(); want++ {
				if _, _, err := x.d.Append(x.ctx(), file.Append{Ino: before.Ino, Inline: []byte("x"), Mtime: 1}); err != nil {
					x.t.Error(err)
				}
				time.Sleep(time.Second)
			}
			if a, err := x.d.Stat(x.ctx(), before.Ino, 0); err != nil || a.Size != want {
				x.t.Errorf("%s/0 has %d bytes, want %d: %v", dir, a.Size, want, err)
			}
		})
	}
	return func() { over.Store(true); users.Wait() }
}

func TestGroupsAreMadeForEveryThreeNodesThatStay(t *testing.T) {
	planned(t, func(x tree) {
		x.c.SayRoom(5)
		x.wantGroupsAfter(5*time.Minute, 1, "with five nodes")
		x.c.SayRoom(6)
		time.Sleep(40 * time.Second)
		x.c.SayRoom(5)
		x.wantGroupsAfter(2*time.Minute, 1, "after a sixth came and went")
		x.must(x.d.SetPlanner(x.ctx(), true))
		newLeaders(x.c)
		x.c.SayRoom(6)
		x.wantGroupsAfter(5*time.Minute, 1, "while the planner is off")
		x.must(x.d.SetPlanner(x.ctx(), false))
		x.wantGroupsAfter(90*time.Second, 2, "with six nodes")
		x.dirIn(1, "spread")
		x.must(x.d.Spread(x.ctx(), 0, file.SpreadNone))
		x.c.SayRoom(9)
		x.wantGroupsAfter(5*time.Minute, 2, "while no directories are spread")
		x.must(x.d.Spread(x.ctx(), 0, file.SpreadAll))
		x.wantGroupsAfter(90*time.Second, 3, "with nine nodes")
		if dirs := x.groups()[2].Dirs; dirs != file.SpreadAll {
			x.t.Errorf("the new group spreads %q", dirs)
		}
	})
}

func TestOneGroupThatSpreadsNoDirectoriesStaysAlone(t *testing.T) {
	planned(t, func(x tree) {
		x.must(x.d.Spread(x.ctx(), 0, file.SpreadNone))
		x.wantGroupsAfter(0, 1, "at once")
		x.c.SayRoom(9)
		x.wantGroupsAfter(5*time.Minute, 1, "with nine nodes")
	})
}

func TestNothingIsPlannedWhileANodeIsOld(t *testing.T) {
	planned(t, func(x tree) {
		x.c.SayRoom(9)
		x.wantGroupsAfter(5*time.Minute, 1, "with an old node")
		is(x.t, x.d.SetPlanner(x.ctx(), true), dc.Unsupported)
	}, datatest.Planner(data.PlannerConfig{Allowed: func() error { return dc.Errorf(dc.Unsupported, "", "", "") }}))
}

func TestASpreadingThatWasCutShortIsFinished(t *testing.T) {
	var cut atomic.Bool
	planned(t, func(x tree) {
		cut.Store(true)
		x.c.SayRoom(9)
		x.wantGroupsAfter(65*time.Second, groups, "to data/0")
		newLeaders(x.c)
		cut.Store(false)
		if time.Sleep(2 * time.Minute); x.groups()[2].Groups != groups {
			x.t.Errorf("data/2 is %v; the planner: %v", x.groups()[2], x.planner())
		}
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if q, ok := request.(*dcpb.DataSpreadRequest); ok && cut.Load() && q.Number > 0 && q.Groups > 0 {
			return errLost
		}
		return deliver(ctx)
	}))
}

func TestBusySlotsAreDealtOutAndThenStay(t *testing.T) {
	planned(t, func(x tree) {
		dirs := x.crowd(6, 1)
		stop := x.use(dirs)
		time.Sleep(30 * time.Second)
		stop()
		x.wantMovesAfter(2*time.Minute, 0, "after a burst")
		stop = x.use(dirs)
		defer stop()
		x.wantMovesAfter(100*time.Second, 1, "after the first minute of load")
		x.wantMovesAfter(6*time.Minute, 4, "in the end")
		for i, g := range x.groups() {
			if g.Load < 1.5 || g.Load > 2.5 {
				x.t.Errorf("data/%d has %.1f of 6 calls a second", i, g.Load)
			}
		}
		if last := x.planner().Last; !strings.HasSuffix(last, "for its load: done") {
			x.t.Errorf("the planner tells of %q", last)
		}
		newLeaders(x.c) // and so no slot rests
		x.wantMovesAfter(3*time.Minute, 4, "under a new planner")
		stop()
		x.rest()
	})
}

func TestNoSlotMovesWhileThePlannerIsOffOrAGroupIsSilent(t *testing.T) {
	planned(t, func(x tree) {
		defer x.use(x.crowd(6, 1))()
		x.must(x.d.SetPlanner(x.ctx(), true))
		x.wantMovesAfter(2*time.Minute, 0, "while it is off")
		x.c.Groups[2].Resign()
		x.must(x.d.SetPlanner(x.ctx(), false))
		if time.Sleep(2 * time.Minute); !strings.HasPrefix(x.planner().Doing, "waits") {
			x.t.Errorf("without a group the planner says %v", x.planner())
		}
		x.c.Groups[2].Lead()
		x.wantMovesAfter(0, 0, "while a group is silent")
		x.wantMovesAfter(100*time.Second, 1, "when that is back")
	})
}

func TestLargeGroupsGiveSlotsAwayWhereThatMakesRoom(t *testing.T) {
	planned(t, func(x tree) {
		x.crowd(6, 39)
		x.wantMovesAfter(3*time.Minute, 0, "on three nodes")
		x.c.SayRoom(4)
		x.run("create used")
		x.wantMovesAfter(25*time.Minute, 4, "on four")
		for i, g := range x.groups() {
			if g.Inodes/10 != 8 {
				x.t.Errorf("data/%d has %d inodes of some 240", i, g.Inodes)
			}
		}
		x.rest()
	})
}

func TestAnIdlePlannerHasNoStateRead(t *testing.T) {
	var reads atomic.Int64
	planned(t, func(x tree) {
		x.must(x.d.Spread(x.ctx(), groups, file.SpreadTop))
		time.Sleep(2 * time.Minute)
		reads.Store(0)
		if time.Sleep(20 * time.Minute); reads.Load() > 0 {
			x.t.Errorf("groups were asked for their states %d times", reads.Load())
		}
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		q, weigh := request.(*dcpb.DataWeighRequest)
		if _, space := request.(*dcpb.DataSpaceRequest); space || weigh && q.Inodes {
			reads.Add(1)
		}
		return deliver(ctx)
	}))
}

// Calls are lost and late, and all leaders change in the middle of most moves.
func TestThePlannerEvensLoadOutInBadWeather(t *testing.T) {
	for range rounds(1) {
		var w weather
		var arrivals atomic.Int64
		var interrupt chan struct{}
		planned(t, func(x tree) {
			interrupt = make(chan struct{}, 1)
			stop := x.use(x.crowd(9, 1))
			w.on.Store(true)
			for over := time.After(12 * time.Minute); w.on.Load(); {
				select {
				case <-interrupt:
					newLeaders(x.c)
				case <-over:
					w.on.Store(false)
				}
			}
			time.Sleep(10 * time.Minute) // enough for all six moves
			for i, g := range x.groups() {
				if g.Load > 4.5 {
					x.t.Errorf("data/%d has %.1f of 9 calls a second; the planner: %v", i, g.Load, x.planner())
				}
			}
			stop()
			x.rest()
		}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if commandOf(request).GetArrive() != nil && w.on.Load() && arrivals.Add(1)%7 == 2 {
				select {
				case interrupt <- struct{}{}:
				default:
				}
			}
			return w.between(ctx, request, deliver)
		}))
	}
}

// startMove has the planner begin a move of a slot of data/1, and then ends the load.
func (x tree) startMove() {
	x.t.Helper()
	defer x.use(x.crowd(6, 1))()
	for began := time.Now(); !strings.HasPrefix(x.planner().Doing, "under way"); time.Sleep(time.Second / 4) {
		if time.Since(began) > 3*time.Minute {
			x.t.Fatalf("the planner: %v", x.planner())
		}
	}
}

func TestAPlannedMoveIsTriedOnce(t *testing.T) {
	var attempts atomic.Int64
	planned(t, func(x tree) {
		x.startMove()
		x.wantMovesAfter(5*time.Minute, 0, "while rows are lost")
		if p := x.planner(); attempts.Load() != 1 || p.Last == "" {
			x.t.Errorf("there were %d attempts; the planner: %v", attempts.Load(), p)
		}
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		if _, ok := request.(*dcpb.DataMoveRequest); ok {
			attempts.Add(1)
		}
		if a := commandOf(request).GetArrive(); a != nil && a.Step == command.DataArrive_STEP_ROWS {
			return errLost
		}
		return deliver(ctx)
	}))
}

func TestTurningThePlannerOffCallsItsMoveOff(t *testing.T) {
	var off atomic.Bool
	planned(t, func(x tree) {
		x.startMove()
		x.must(x.d.SetPlanner(x.ctx(), true))
		off.Store(true)
		x.wantMovesAfter(time.Minute, 0, "after it was turned off")
		if moving := x.groups()[1].Moving; moving != "" {
			x.t.Errorf("data/1 moves %s", moving)
		}
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		for commandOf(request).GetArrive() != nil && !off.Load() && ctx.Err() == nil {
			time.Sleep(time.Second / 4)
		}
		return deliver(ctx)
	}))
}

// A call of the planner is held up, and arrives even if the planner has given up.
func TestAPlannedSpreadingYieldsToAnOperator(t *testing.T) {
	none := func(x tree) error { return x.d.Spread(x.ctx(), len(x.groups()), file.SpreadNone) }
	for _, tc := range []struct {
		name           string
		number, groups uint32 // of the call
		operator       func(x tree) error
		want           []string // what each group spreads
	}{
		{"none", 1, 0, none, []string{"none"}},
		{"off", 0, 2, func(x tree) error { return x.d.SetPlanner(x.ctx(), true) }, []string{""}},
		{"all", 1, 0, func(x tree) error { return x.d.Spread(x.ctx(), 1, file.SpreadAll) }, []string{"all", "all"}},
		{"none, when only the first group knows", 1, 2, none, []string{"none", "none"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var held, free atomic.Bool
			planned(t, func(x tree) {
				x.c.SayRoom(6)
				for began := time.Now(); !held.Load() && time.Since(began) < 3*time.Minute; {
					time.Sleep(time.Second / 4)
				}
				x.must(tc.operator(x))
				free.Store(true)
				time.Sleep(10 * time.Second)
				var got []string
				for _, g := range x.groups() {
					got = append(got, g.Dirs)
				}
				if !held.Load() || !slices.Equal(got, tc.want) {
					x.t.Errorf("the groups spread %q, want %q; the planner: %v", got, tc.want, x.planner())
				}
			}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
				if q, ok := request.(*dcpb.DataSpreadRequest); ok && q.Number == tc.number && q.Groups == tc.groups && !held.Swap(true) {
					for !free.Load() {
						time.Sleep(time.Second / 4)
					}
					return deliver(context.WithoutCancel(ctx))
				}
				return deliver(ctx)
			}))
		})
	}
}

// Sizes are even while the job's two slots are together, and loads while they are apart.
func TestAPeriodicJobMovesNoSlotToAndFro(t *testing.T) {
	planned(t, func(x tree) {
		dirs := x.crowd(2, 40)
		for f := range 80 {
			x.run(fmt.Sprint("create ", f))
		}
		stop := x.use(dirs)
		x.c.SayRoom(4)
		x.wantMovesAfter(3*time.Minute, 1, "while the job runs")
		stop()
		time.Sleep(30 * time.Minute)
		x.run("create used")
		x.wantMovesAfter(17*time.Minute, 1, "before it runs again")
	}, datatest.Groups(2), datatest.Planner(data.PlannerConfig{Busy: 1.5, Large: 50}))
}

func TestAnUpgradedClusterIsNotSpreadUntilItIsAskedTo(t *testing.T) {
	var upgraded atomic.Bool
	planned(t, func(x tree) {
		x.c.SayRoom(9)
		upgraded.Store(true)
		x.wantGroupsAfter(5*time.Minute, 1, "after the upgrade")
		x.must(x.d.SetPlanner(x.ctx(), false))
		x.wantGroupsAfter(90*time.Second, 3, "with the planner on")
	}, datatest.Planner(data.PlannerConfig{Allowed: func() error {
		if upgraded.Load() {
			return nil
		}
		return dc.Errorf(dc.Unsupported, "", "", "")
	}}))
}

func TestFoundingDoesNotTurnOnWhatAnOperatorTurnedOff(t *testing.T) {
	planned(t, func(x tree) {
		x.must(x.d.SetPlanner(x.ctx(), true))
		if x.must(x.d.StartPlanner(x.ctx())); !x.planner().Off {
			x.t.Error("the planner is on")
		}
	})
}

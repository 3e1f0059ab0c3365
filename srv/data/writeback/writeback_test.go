package writeback_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"missingos/srv/data/datatest"
	"missingos/srv/data/writeback"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A tree is a directory with write-back, and node 2 as its user.
type tree struct {
	*datatest.Cluster
	t     *testing.T
	ctx   context.Context
	files *writeback.Cache
	top   file.Ino
}

func as(t *testing.T, node dc.NodeID, uid uint32) context.Context {
	return dc.WithPrincipal(t.Context(), dc.Principal{Node: node, UID: uid, GID: uid, PID: 1})
}

func newTree(t *testing.T, opts ...datatest.Option) *tree {
	t.Parallel()
	c := datatest.New(t, 3, opts...)
	x := &tree{Cluster: c, t: t, ctx: as(t, 2, 1000), files: c.Files(2)}
	x.top = x.make(file.Root, "top", file.Dir)
	x.set(x.top, file.On)
	return x
}

func (x *tree) check(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func (x *tree) set(dir file.Ino, s file.Switch) {
	x.t.Helper()
	x.check(x.files.Configure(x.ctx, dir, file.Settings{Writeback: s}))
}

func (x *tree) make(dir file.Ino, name string, kind uint32) file.Ino {
	x.t.Helper()
	a, _, err := x.files.Make(x.ctx, file.Make{Dir: dir, Name: name, Mode: kind | 0o755, Exclusive: true})
	x.check(err)
	return a.Ino
}

// deferred makes a file and tells whether that was answered from memory.
func (x *tree) deferred(dir file.Ino) bool {
	x.t.Helper()
	before := x.files.Stats().Changes
	x.make(dir, fmt.Sprint(time.Now().UnixNano()), file.Regular)
	return x.files.Stats().Changes > before
}

// hold makes files until one is deferred, and tells how many it has made.
func (x *tree) hold(dir file.Ino) (made int) {
	x.t.Helper()
	for deadline := time.Now().Add(time.Minute); !x.deferred(dir); made++ {
		if time.Now().After(deadline) {
			x.t.Fatal("no change was answered from memory")
		}
		time.Sleep(100 * time.Millisecond)
	}
	return made + 1
}

// wantEntries lists a directory on another node.
func (x *tree) wantEntries(dir file.Ino, want int) {
	x.t.Helper()
	page, err := x.Client(3).List(as(x.t, 3, 1000), dir, "", 1000)
	x.check(err)
	inos := map[file.Ino]bool{}
	for _, e := range page {
		inos[e.Attr.Ino] = true
	}
	if lost := x.files.Stats().Lost; len(inos) != want || lost != 0 {
		x.t.Errorf("another node sees %d inodes, want %d; %d changes were lost", len(inos), want, lost)
	}
}

func TestTheNearestSettingDecides(t *testing.T) {
	x := newTree(t)
	outside := x.make(file.Root, "outside", file.Dir)
	deep := x.make(outside, "deep", file.Dir)
	if x.deferred(deep) {
		t.Error("a change outside the tree was deferred")
	}
	other, ctx := x.Client(3), as(t, 3, 1000)
	_, err := other.Rename(ctx, file.Root, "outside", x.top, "inside", 0)
	x.check(err)
	x.hold(deep)
	x.check(other.Configure(ctx, outside, file.Settings{Writeback: file.Off}))
	if x.deferred(deep) {
		t.Error("a change was deferred after another node had turned write-back off above it")
	}
	x.hold(x.top)
	if err := other.Configure(as(t, 3, 1001), x.top, file.Settings{Writeback: file.Off}); !errors.Is(err, dc.NotOwner) {
		t.Errorf("another user's setting: got %v, want NotOwner", err)
	}
}

func TestTheSettingWaitsForTheUpgrade(t *testing.T) {
	c := datatest.New(t, 1, datatest.Format012(func() error { return dc.Unsupported }))
	err := c.Files(1).Configure(as(t, 1, 0), file.Root, file.Settings{Writeback: file.On})
	if !errors.Is(err, dc.Unsupported) {
		t.Errorf("got %v, want Unsupported", err)
	}
}

func TestABatchThatIsSentAgainIsAppliedOnce(t *testing.T) {
	var batches atomic.Int32
	x := newTree(t, datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
		err := deliver(ctx)
		if _, ok := q.(*dcpb.DataWriteBackRequest); ok && batches.Add(1) == 1 {
			return dc.Errorf(dc.Again, "", "", "the next attempt has another request id")
		}
		return err
	}))
	x.wantEntries(x.top, x.hold(x.top))
}

func TestTheLogOutlastsAChangeOfLeader(t *testing.T) {
	x := newTree(t)
	made := x.hold(x.top)
	for _, g := range x.Groups {
		g.Resign()
		g.Lead()
	}
	x.wantEntries(x.top, made+x.hold(x.top))
}

// The target's delegation has reserved the numbers that the source's has used.
func TestNumbersStayUniqueWhenASlotMoves(t *testing.T) {
	x := newTree(t, datatest.Groups(2))
	x.set(x.top, file.Off)
	var dirs [2]file.Ino
	for i := 0; dirs[0] == 0 || dirs[1] == 0; i++ {
		if dir := x.make(x.top, fmt.Sprint(i), file.Dir); dir.Slot() != 0 && dir.Slot() != x.top.Slot() {
			dirs[x.files.GroupOf(dir.Slot())] = dir
		}
	}
	x.set(x.top, file.On)
	made := 0
	for range 50 {
		made += x.hold(dirs[0])
	}
	second := &tree{Cluster: x.Cluster, t: t, ctx: as(t, 1, 1000), files: x.Files(1)}
	second.hold(dirs[1])
	x.check(x.Client(1).Move(t.Context(), int(dirs[0].Slot()), 1))
	for range 50 {
		made += second.hold(dirs[0])
	}
	x.wantEntries(dirs[0], made)
}

func TestADirectoryCannotMoveIntoItself(t *testing.T) {
	x := newTree(t)
	x.set(x.top, file.Off)
	a := x.make(x.top, "a", file.Dir)
	deep := x.make(x.make(x.make(a, "b", file.Dir), "c", file.Dir), "d", file.Dir)
	x.make(x.top, "free", file.Dir)
	x.set(x.top, file.On)
	made := x.hold(deep)
	if _, err := x.files.Rename(x.ctx, x.top, "a", deep, "a", 0); !errors.Is(err, dc.Invalid) {
		t.Errorf("got %v, want Invalid", err)
	}
	_, err := x.files.Rename(x.ctx, x.top, "free", deep, "free", 0)
	x.check(err)
	x.wantEntries(deep, made+1)
}

func TestRemovingAnExistingTreeTakesFewDelegations(t *testing.T) {
	var asked atomic.Int32
	x := newTree(t, datatest.Groups(1), datatest.Through(
		func(ctx context.Context, q any, deliver func(context.Context) error) error {
			if _, ok := q.(*dcpb.DataDelegateRequest); ok {
				asked.Add(1)
			}
			return deliver(ctx)
		}))
	x.set(x.top, file.Off)
	dirs := make([]file.Ino, 50)
	for i := range dirs {
		dirs[i] = x.make(x.top, fmt.Sprint(100+i), file.Dir)
		x.make(dirs[i], "f", file.Regular)
	}
	x.set(x.top, file.On)
	for i, dir := range dirs {
		_, err := x.files.Unlink(x.ctx, dir, "f", false)
		x.check(err)
		_, err = x.files.Unlink(x.ctx, x.top, fmt.Sprint(100+i), true)
		x.check(err)
	}
	if asked.Load() > 10 || x.files.Stats().Changes == 0 {
		t.Errorf("%d requests for %d deferred changes", asked.Load(), x.files.Stats().Changes)
	}
	x.wantEntries(x.top, 0)
}

func TestNothingIsDeferredOnNearlyFullDisks(t *testing.T) {
	if x := newTree(t, datatest.StoreBytes(64*dc.MiB)); x.deferred(x.top) {
		t.Error("a change was deferred")
	}
}

func TestStopCommitsTheLog(t *testing.T) {
	x := newTree(t)
	made := x.hold(x.top)
	x.check(x.files.Stop(x.ctx))
	x.Deafen(2, true)
	x.wantEntries(x.top, made)
}

// restart gives the failed trees of a daemon that starts with a copy of a record.
func (x *tree) restart(record string) []string {
	text, err := os.ReadFile(record)
	x.check(errors.Join(err, os.WriteFile(record+".copy", text, 0o600)))
	next := writeback.New(x.Client(3), writeback.Config{Node: 3})
	x.check(next.Recover(record + ".copy"))
	ctx, cancel := context.WithCancel(x.ctx)
	cancel() // so that it recalls nothing
	return next.FailedTrees(ctx)
}

func TestTheNextDaemonKnowsOfUncommittedChanges(t *testing.T) {
	var stalled atomic.Bool
	x := newTree(t, datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
		if _, ok := q.(*dcpb.DataWriteBackRequest); ok && stalled.Load() {
			return dc.Errorf(dc.Unavailable, "", "", "stalled")
		}
		return deliver(ctx)
	}))
	record := t.TempDir() + "/record"
	x.check(x.files.Recover(record))
	want := func(when string, failed int) {
		if got := x.restart(record); len(got) != failed {
			t.Errorf("%s: the failed trees are %q, want %d", when, got, failed)
		}
	}
	stalled.Store(true)
	x.hold(x.top)
	want("before the commit", 1)
	stalled.Store(false)
	x.check(x.files.Sync(x.ctx, x.top))
	want("after fsync", 0)
	x.files.Fail(x.top, dc.Unavailable)
	if err := x.files.Configure(as(t, 2, 1001), x.top, file.Settings{Writeback: file.On}); err == nil {
		t.Error("another user acknowledged the loss")
	}
	want("after a loss", 1)
	x.set(x.top, file.On)
	want("after its acknowledgement", 0)
}

func TestNothingIsDeferredWithoutARecord(t *testing.T) {
	x := newTree(t)
	if x.check(x.files.Recover(t.TempDir() + "/missing/record")); x.deferred(x.top) {
		t.Error("a change was deferred")
	}
}

// The node and the group must choose the same numbers, although only the group hears of the split.
func TestADelegatedDirectoryIsSplitOffAndMoves(t *testing.T) {
	x := newTree(t, datatest.Groups(2))
	made := x.hold(x.top)
	slot, err := x.Client(1).Split(t.Context(), int(x.top.Slot()), 1, nil)
	x.check(err)
	inos := map[string]file.Ino{"split": x.make(x.top, "split", file.Dir)}
	x.check(x.Client(1).Move(t.Context(), slot, 1-x.files.GroupOf(x.top.Slot())))
	made += x.hold(x.top)
	inos["moved"] = x.make(x.top, "moved", file.Dir)
	x.wantEntries(x.top, made+len(inos))
	for name, want := range inos {
		if got, err := x.Client(3).Lookup(as(t, 3, 1000), x.top, name); err != nil || got.Ino != want {
			t.Errorf("%s is %s, want %s: %v", name, got.Ino, want, err)
		}
	}
	if got := int(inos["moved"].Slot()); got != slot {
		t.Errorf("a new directory is in slot %d, want %d", got, slot)
	}
}

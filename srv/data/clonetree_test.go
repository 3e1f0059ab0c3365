package data_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

// withSource runs a test on the tree "top", which lies in three groups and has a file with names in two.
func withSource(t *testing.T, test func(x tree, want []string), opts ...datatest.Option) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3, append(opts, datatest.Groups(groups), datatest.LongLeases())...), 2)
		x.dirIn(1, "top")
		x.dirIn(2, "top/sub")
		x.run("create f", "rename f top/f", "link top/f top/sub/f")
		x.writePieces("top/f", 0, noise(1, 20_000), 10_000)
		test(x, x.describe("top"))
	})
}

func TestALargeCloneSharesAllBlocks(t *testing.T) {
	withSource(t, func(x tree, _ []string) {
		for i := range file.CloneEntries + 1 {
			x.run(fmt.Sprint("create top/", i))
		}
		x.writePieces("top/f", 0, noise(2, 2500), 1)
		value := noise(3, file.MaxXattrBytes)
		for i := range 20 {
			x.must(x.d.SetXattr(x.ctx(), x.ino("top/f"), fmt.Sprint("user.", i), value, 0))
		}
		x.must(x.d.SetXattr(x.ctx(), x.ino("top/f"), tagName, []byte("last"), 0))
		x.takeSnapshot("top", "s") // before the file is compacted
		x.rest()
		want, blocks := x.describe("top"), x.collect()
		x.must(errors.Join(x.clone("top/.dc/snapshots/s", "copy"), x.clone("copy/f", "file")))
		if now := x.collect(); now != blocks {
			x.t.Errorf("there are %d copies of blocks, and were %d", now, blocks)
		}
		x.must(x.d.DropSnapshot(x.ctx(), x.ino("top"), "s"))
		x.run("remove-tree top", "link file file2")
		x.rest()
		x.expect("copy", want)
		x.expect("file", x.describe("copy/f"))
		if names, err := x.d.Xattrs(x.ctx(), x.ino("file")); len(names) != 21 {
			x.t.Errorf("the copy has the attributes %q, %v", names, err)
		}
		x.removeAll()
	})
}

// atEachCall runs a test for each n until it makes fewer than n calls that match. It has fault deliver the nth call
// and the later ones, from when the test calls arm.
func atEachCall(t *testing.T, match func(request any) bool, fault func(x tree, first bool, deliver func() error) error,
	test func(x tree, want []string, arm func(on bool)),
) {
	for n, reached := int64(1), true; reached && !t.Failed(); n++ {
		var armed atomic.Pointer[tree]
		var calls atomic.Int64
		withSource(t, func(x tree, want []string) {
			x.t.Log("fault at call", n)
			test(x, want, func(on bool) { armed.Store(map[bool]*tree{true: &x}[on]) })
		}, datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
			if x := armed.Load(); x != nil && match(q) {
				if call := calls.Add(1); call >= n {
					return fault(*x, call == n, func() error { return deliver(ctx) })
				}
			}
			return deliver(ctx)
		}))
		reached = calls.Load() >= n
	}
}

func isCloneStep(request any) bool {
	_, ok := request.(*dcpb.DataCloneTreeRequest)
	return ok
}

func TestACloneWhoseNodeDiesAtAnyStepIsWholeOrAbsent(t *testing.T) {
	die := func(_ tree, first bool, deliver func() error) error {
		if first {
			_ = deliver()
		}
		return dc.Errorf(dc.Internal, "", "", "the node has died")
	}
	atEachCall(t, isCloneStep, die, func(x tree, want []string, arm func(bool)) {
		arm(true)
		err := x.clone("top", "copy")
		newLeaders(x.c)
		if _, absent := x.find("copy"); err == nil || absent == nil {
			x.expect("copy", want)
		}
		x.removeAll()
	})
}

func TestSnapshotsAndClonesSurviveNewLeadersAtAnyStep(t *testing.T) {
	match := func(q any) bool {
		name := fmt.Sprintf("%T", q)
		return isCloneStep(q) || strings.Contains(name, "Snapshot") || strings.Contains(name, "Command")
	}
	var electing sync.WaitGroup
	elect := func(x tree, first bool, deliver func() error) error {
		if err := deliver(); !first {
			return err
		}
		electing.Go(func() { newLeaders(x.c) }) // the caller may be a leader, for which Resign waits
		time.Sleep(time.Millisecond)
		return errLost
	}
	atEachCall(t, match, elect, func(x tree, want []string, arm func(bool)) {
		arm(true)
		x.takeSnapshot("top", "kept")
		x.takeSnapshot("top", "dropped")
		x.must(x.clone("top", "copy"))
		x.run("remove-tree top/sub", "unlink top/f")
		x.must(x.d.DropSnapshot(x.ctx(), x.ino("top"), "dropped"))
		arm(false)
		electing.Wait()
		x.rest()
		x.expect("top@kept", want)
		x.expect("copy", want)
		x.removeAll()
	})
}

func TestASlowCloneIsKeptAndASilentOneIsNot(t *testing.T) {
	var silent atomic.Bool
	withSource(t, func(x tree, want []string) {
		for i := range 40 {
			x.run("mkdir top" + strings.Repeat("/d", i+1))
		}
		x.must(x.clone("top", "slow"))
		x.expect("slow", x.describe("top"))
		silent.Store(true)
		if err := x.clone("top/sub", "silent"); !errors.Is(err, dc.Stale) || slices.Contains(x.names(), "silent") {
			x.t.Errorf("a clone that was paused before its last step: %v", err)
		}
	}, datatest.Through(func(ctx context.Context, request any, deliver func(context.Context) error) error {
		switch q, _ := request.(*dcpb.DataCloneTreeRequest); q.GetStep().GetStep() {
		case command.DataCloneTree_STEP_COPY:
			time.Sleep(time.Second)
		case command.DataCloneTree_STEP_FINISH:
			if silent.Swap(false) {
				time.Sleep(file.CloneHold + 2*time.Second)
			}
		}
		return deliver(ctx)
	}))
}

func TestACloneGivesNobodyNewPower(t *testing.T) {
	withSource(t, func(x tree, _ []string) {
		chmod := func(name string, mode uint32) {
			_, err := x.d.SetAttr(x.ctx(), x.ino(name), file.SetAttr{Mode: &mode})
			x.must(err)
		}
		chmod("top/f", 0o6775)
		chmod("top", 0o555)
		for _, name := range []string{"security.capability", "trusted.a", "user.a"} {
			x.must(x.d.SetXattr(x.ctx(), x.ino("top/f"), name, []byte("x"), 0))
		}
		for uid, want := range []string{"0:0 106775 [security.capability trusted.a user.a]", "1:1 100755 [user.a]"} {
			x.must(x.by(uint32(uid)).clone("top", fmt.Sprint(uid)))
			a, _ := x.find(fmt.Sprint(uid, "/f"))
			names, _ := x.d.Xattrs(x.ctx(), a.Ino)
			if got := fmt.Sprintf("%d:%d %o %s", a.UID, a.GID, a.Mode, names); got != want {
				x.t.Errorf("the copy of user %d is %s, want %s", uid, got, want)
			}
		}
		x.run("create secret")
		chmod("secret", 0o600)
		chmod("top/sub", 0o744)
		x.takeSnapshot("top", "s")
		_, _, err := x.d.Make(x.ctx(), file.Make{Dir: file.Root, Name: "disk", Mode: file.BlockDev | 0o666, Rdev: 1})
		x.must(err)
		for line, want := range map[string]dc.Kind{
			"top c": dc.Denied, "top/sub/f c": dc.Denied, "top/.dc/snapshots/s/sub/f c": dc.Denied,
			"top/f top/c": dc.Denied, "disk c": dc.NotOwner, "top/f secret": dc.Exists, "top/f .dc": dc.NotOwner,
			"none c": dc.NotFound, "top/.dc/snapshots/none c": dc.NotFound, "top/f/x c": dc.NotDir,
			"secret c": dc.Denied,
			"../kv c":  dc.CrossDevice, "top/.dc/ctl c": dc.Invalid, "top/f " + file.JobsDir: dc.NotOwner,
		} {
			source, name, _ := strings.Cut(line, " ")
			if err := x.by(1).clone(source, name); !errors.Is(err, want) {
				x.t.Errorf("clone %s: %v, want %v", line, err, want)
			}
		}
		x.removeAll()
	})
}

func TestAScheduleKeepsItsNewestSnapshotsAndAllManualOnes(t *testing.T) {
	var calls atomic.Int64
	withSource(t, func(x tree, content []string) {
		after := func(wait time.Duration, want string) {
			x.t.Helper()
			time.Sleep(wait)
			all, err := x.d.Snapshots(x.ctx(), x.ino("top"))
			var got []string
			for _, s := range all {
				got = append(got, strings.TrimPrefix(s.Name, "auto-20000101T00"))
			}
			if strings.Join(got, " ") != want {
				x.t.Fatalf("at %s there are %s, %v; want %s", time.Now().UTC(), got, err, want)
			}
		}
		x.takeSnapshot("top", "auto-20000101T000000Z") // by hand, whatever its name
		time.Sleep(time.Until(time.Date(2000, 1, 1, 0, 0, 15, 0, time.UTC)))
		x.must(x.d.Configure(x.ctx(), x.ino("top"), file.Settings{SnapshotEvery: 10 * time.Second, SnapshotKeep: 3}))
		after(10*time.Second, "0000Z 0015Z 0020Z")
		newLeaders(x.c)
		after(10*time.Second, "0000Z 0015Z 0020Z 0030Z")
		x.move("top", 2)
		after(20*time.Second, "0000Z 0030Z 0040Z 0050Z")
		x.expect("top@auto-20000101T000050Z", content)
		x.must(x.d.Configure(x.ctx(), x.ino("top"), file.Settings{SnapshotEvery: time.Hour, SnapshotKeep: 1}))
		after(time.Minute, "0000Z 0050Z")
		before := calls.Load()
		if time.Sleep(time.Minute); calls.Load() != before {
			x.t.Errorf("%d calls between two turns", calls.Load()-before)
		}
		x.removeAll()
	}, datatest.Through(func(ctx context.Context, _ any, deliver func(context.Context) error) error {
		calls.Add(1)
		return deliver(ctx)
	}))
}

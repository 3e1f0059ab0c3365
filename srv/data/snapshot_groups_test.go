package data_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/policy"
	"missingos/srv/dcpb"
	"missingos/storage/command"
)

func (x tree) snapshotOf(dir, name string) file.SnapshotReader {
	x.t.Helper()
	s, err := x.d.TakeSnapshot(x.ctx(), file.Snapshot{Root: x.ino(dir), Name: name})
	x.must(err)
	return x.d.InSnapshot(s.ID)
}

func TestASnapshotHasNoEffectWithoutItsCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			if _, step := request.(*dcpb.DataSnapshotStepRequest); step {
				time.Sleep(rand.N(20 * time.Millisecond))
			}
			return deliver(ctx)
		}
		x := treeOf(t, datatest.New(t, 1, datatest.Groups(groups), datatest.Through(slow)), 1)
		x.dirIn(1, "a")
		x.dirIn(2, "b")
		x.run("create a/f", "create b/f")
		var stop atomic.Bool
		var writer sync.WaitGroup
		defer func() { stop.Store(true); writer.Wait() }()
		writer.Go(func() {
			for ; !stop.Load(); time.Sleep(3 * time.Millisecond) {
				if err := errors.Join(x.do("append a/f"), x.do("append b/f")); err != nil {
					t.Error(err)
				}
			}
		})
		for i := range 10 {
			then := x.snapshotOf(".", fmt.Sprint(i))
			a, errA := then.Stat(x.ctx(), x.ino("a/f"))
			b, errB := then.Stat(x.ctx(), x.ino("b/f"))
			if x.must(errors.Join(errA, errB)); a.Size != b.Size && a.Size != b.Size+1 {
				t.Fatalf("files that grow in turn have %d and %d bytes", a.Size, b.Size)
			}
		}
	})
}

func TestASnapshotHasARenameThatWasDecidedAndNotSettled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var losing atomic.Bool
		lose := func(ctx context.Context, request any, deliver func(context.Context) error) error {
			var c command.DataCommand
			q, _ := request.(*dcpb.DataCommandRequest)
			if command.Unmarshal(q.GetCommand(), &c) == nil && c.GetSettle() != nil && losing.Load() {
				return errLost
			}
			return deliver(ctx)
		}
		x := treeOf(t, datatest.New(t, 1, datatest.Groups(groups), datatest.Through(lose)), 1)
		x.dirIn(1, "a")
		x.dirIn(2, "b")
		x.run("create a/f")
		before := x.snapshotOf(".", "before")
		losing.Store(true)
		x.run("rename a/f b/f")
		after := x.snapshotOf(".", "after")
		losing.Store(false)
		x.run("unlink b/f")
		x.rest()
		for then, where := range map[file.SnapshotReader]string{before: "a", after: "b"} {
			for _, dir := range []string{"a", "b"} {
				if _, err := then.Lookup(x.ctx(), x.ino(dir), "f"); (err == nil) != (dir == where) {
					t.Errorf("%s/f: %v; the file was in %s", dir, err, where)
				}
			}
		}
	})
}

func TestOnlyTheBlocksThatASnapshotShowsStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 3, datatest.Groups(groups))
		x := treeOf(t, c, 2)
		x.dirIn(1, "in")
		x.dirIn(2, "in/sub")
		x.dirIn(2, "out")
		x.run("create in/sub/f", "create out/f")
		f := x.ino("in/sub/f")
		inside, outside := write(t, c, 1, f, 0, []byte("inside")), write(t, c, 1, x.ino("out/f"), 0, []byte("outside"))
		stored := func(l file.Location) bool { _, ok := c.Store(1).Size(l.Block); return ok }
		then := x.snapshotOf("in", "s")
		x.run("rename out/f in/f", "unlink in/f", "remove-tree in/sub")
		if x.rest(); stored(outside) {
			t.Error("the block of a file outside the snapshot is kept")
		}
		x.must(x.d.Move(x.ctx(), int(f.Slot()), 0))
		newLeaders(c)
		x.rest()
		content, err := then.Content(x.ctx(), f, 0)
		if x.must(err); len(content.Extents) != 1 || len(content.Extents[0].Nodes) != 3 || !stored(inside) {
			t.Errorf("the snapshot has %+v; its block is stored: %v", content.Extents, stored(inside))
		}
		x.must(x.d.DropSnapshot(x.ctx(), x.ino("in"), "s"))
		if _, err := then.Stat(x.ctx(), f); !errors.Is(err, dc.Stale) {
			t.Errorf("reading a dropped snapshot: %v", err)
		}
		x.run("rmdir in")
		if x.rest(); stored(inside) {
			t.Error("the block of a dropped snapshot is kept")
		}
	})
}

func TestAFileOfASnapshotIsJudgedByItsOldModesAndItsRootsPath(t *testing.T) {
	t.Parallel()
	g := newGuardedTree(t)
	top := g.make("top", file.Dir|0o755)
	g.make("top/private", file.Dir|0o700)
	g.make("top/open", file.Dir|0o755)
	for _, name := range []string{"top/private/f", "top/open/f", "top/open/denied", "top/linked", "outside"} {
		g.make(name, file.Regular|0o644)
	}
	g.link(g.inos["top/linked"], "denied")
	block := write(t, g.c, 1, g.inos["top/open/f"], 0, []byte("old")).Block.Bytes()
	s, err := g.d.TakeSnapshot(t.Context(), file.Snapshot{Root: top, Name: "s"})
	g.must(err)
	write(t, g.c, 1, g.inos["top/open/f"], 0, []byte("new"))
	g.chmod("top/private", 0o755)
	g.link(g.inos["outside"], "top/late")
	g.policy.rules.Store(policy.MustNew(false,
		"deny user:1001 read /dc/data/top/open/denied\ndeny user:1001 read /dc/data/denied\n"))
	for name, want := range map[string]error{
		"top/open/f": nil, "top/private/f": dc.Denied, "top/open/denied": dc.Denied, "outside": dc.Stale,
		"top/linked": dc.Denied,
	} {
		a := file.Access{Snapshot: s.ID, Ino: g.inos[name], Want: file.MayRead, Block: block}
		if _, err := g.d.Permit(dc.WithPrincipal(t.Context(), onWorker()), a); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", name, err, want)
		}
	}
}

func TestASnapshotLeavesASilentNodeItsDelegation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 2, datatest.Groups(1)), 2)
		x.run("mkdir held", "mkdir other")
		const id = 7
		q := &dcpb.DataDelegateRequest{Id: id, Begin: true, Inos: []uint64{uint64(x.ino("held"))}}
		_, err := x.d.Delegate(x.ctx(), 0, q)
		x.must(err)
		x.snapshotOf("other", "s")
		time.Sleep(time.Minute)
		if _, recalled, err := x.d.KeepDelegation(x.ctx(), 0, id, true); err != nil || !recalled {
			t.Errorf("the node comes back: %v, recalled %v; want it asked for its changes", err, recalled)
		}
	})
}

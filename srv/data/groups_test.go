package data_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
	machine "missingos/storage/machine/data"
)

const groups = 3

// patience is long enough for every call to have an outcome.
const patience = 4 * time.Minute

// A tree is /dc/data by paths, as one user on one node sees it.
type tree struct {
	t   *testing.T
	c   *datatest.Cluster
	d   *client.Data
	who dc.Principal
}

func treeOf(t *testing.T, c *datatest.Cluster, node dc.NodeID) tree {
	return tree{t, c, c.Client(node), dc.Principal{Node: node}}
}

func (x tree) by(uid uint32) tree {
	x.who.UID, x.who.GID = uid, uid
	return x
}

func (x tree) ctx() context.Context {
	ctx, cancel := context.WithTimeout(dc.WithPrincipal(context.Background(), x.who), patience)
	x.t.Cleanup(cancel)
	return ctx
}

func (x tree) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func (x tree) find(name string) (a file.Attr, err error) {
	ctx := dc.WithPrincipal(x.ctx(), dc.Principal{Node: x.who.Node}) // to let others in is the kernel's business
	a.Ino = file.Root
	for part := range strings.SplitSeq(name, "/") {
		if err == nil && part != "." {
			a, err = x.d.Lookup(ctx, a.Ino, part)
		}
	}
	return a, err
}

func (x tree) ino(name string) file.Ino {
	x.t.Helper()
	a, err := x.find(name)
	x.must(err)
	return a.Ino
}

// do runs a line such as "rename a/b c".
func (x tree) do(line string) error {
	f := strings.Fields(line)
	dir, err := x.find(path.Dir(f[1]))
	if err != nil {
		return err
	}
	ctx, name := x.ctx(), path.Base(f[1])
	switch f[0] {
	case "mkdir":
		_, _, err = x.d.Make(ctx, file.Make{Dir: dir.Ino, Name: name, Mode: file.Dir | 0o777})
	case "create":
		_, _, err = x.d.Make(ctx, file.Make{Dir: dir.Ino, Name: name, Mode: file.Regular | 0o644})
	case "unlink", "rmdir":
		_, err = x.d.Unlink(ctx, dir.Ino, name, f[0] == "rmdir")
	case "remove-tree":
		_, err = x.d.RemoveTree(ctx, dir.Ino, name)
	case "append", "sticky", "close":
		err = x.change(f[0], f[1])
	default:
		err = x.between(f[0], dir.Ino, name, f[2])
	}
	return err
}

func (x tree) change(op, name string) error {
	a, err := x.find(name)
	switch {
	case err != nil:
	case op == "append":
		_, _, err = x.d.Append(x.ctx(), file.Append{Ino: a.Ino, Inline: []byte("x"), Mtime: 1})
	default:
		_, err = x.d.SetAttr(x.ctx(), a.Ino, file.SetAttr{Mode: new(map[string]uint32{"sticky": 0o1777, "close": 0o755}[op])})
	}
	return err
}

func (x tree) between(op string, dir file.Ino, name, to string) error {
	newDir, err := x.find(path.Dir(to))
	if err != nil {
		return err
	}
	a, err := x.d.Lookup(x.by(0).ctx(), dir, name)
	if op == "link" {
		if err == nil {
			_, err = x.d.Link(x.ctx(), a.Ino, newDir.Ino, path.Base(to))
		}
		return err
	}
	flags := map[string]uint32{"rename": 0, "noreplace": machine.RenameNoReplace, "exchange": machine.RenameExchange}[op]
	if b, _ := x.find(to); err == nil && b.Ino == a.Ino { // two names of one file the kernel deals with
		return nil
	}
	_, err = x.d.Rename(x.ctx(), dir, name, newDir.Ino, path.Base(to), flags)
	return err
}

func (x tree) run(lines ...string) {
	x.t.Helper()
	for _, line := range lines {
		if err := x.do(line); err != nil {
			x.t.Fatalf("%s: %v", line, err)
		}
	}
}

// dirIn makes a directory in a group, whichever its name would choose.
func (x tree) dirIn(group int, name string) {
	x.t.Helper()
	for i := 0; ; i++ {
		try := fmt.Sprint(name, "-", i)
		if x.run("mkdir " + try); x.d.GroupOf(x.ino(try).Slot()) == group && x.ino(try).Slot() != 0 {
			x.run("rename " + try + " " + name)
			return
		}
		x.run("rmdir " + try)
	}
}

func (x tree) list(dir file.Ino) (all []file.Entry) {
	x.t.Helper()
	const limit = 4
	for after := ""; ; after = all[len(all)-1].Name {
		page, err := x.d.List(x.ctx(), dir, after, limit)
		x.must(err)
		if all = append(all, page...); len(page) < limit {
			return all
		}
	}
}

// dump gives a line for every name; files are told apart by the first of their names.
func (x tree) dump() (lines []string) {
	x.t.Helper()
	first := map[file.Ino]string{}
	var walk func(dir file.Ino, at string)
	walk = func(dir file.Ino, at string) {
		for _, e := range x.list(dir) {
			a, name := e.Attr, path.Join(at, e.Name)
			if first[a.Ino] == "" {
				first[a.Ino] = name
			}
			lines = append(lines, fmt.Sprintf("%s %o user %d links %d size %d is %s", name, a.Mode, a.UID, a.Nlink, a.Size, first[a.Ino]))
			if a.IsDir() && a.Parent != dir {
				lines = append(lines, name+" has another parent")
			} else if a.IsDir() {
				walk(a.Ino, name)
			}
		}
	}
	walk(file.Root, "")
	return lines
}

// findings checks the metadata of all groups.
func (x tree) findings(repair bool) (all []string) {
	x.t.Helper()
	for _, part := range data.CheckParts()[:3] {
		for g := range x.c.Groups {
			for q := (&dcpb.DataCheckRequest{Part: part, Repair: repair}); ; {
				out, err := x.d.Check(x.ctx(), g, q)
				x.must(err)
				for _, f := range out.Findings {
					all = append(all, f.Where+": "+f.Text)
				}
				if q.From = out.Next; len(q.From) == 0 {
					break
				}
			}
		}
	}
	return all
}

// rest waits until leaders have finished all, and wants nothing to be left of it, nor anything to be wrong.
func (x tree) rest() {
	x.t.Helper()
	time.Sleep(time.Minute)
	all, err := x.d.Groups(x.ctx(), true)
	x.must(err)
	named := map[string]bool{}
	for _, line := range x.dump() {
		named[line[strings.LastIndex(line, " "):]] = true
	}
	inodes := int64(0)
	for i, g := range all {
		inodes += g.Inodes
		x.must(x.c.Groups[i].Local(func(rd storage.Reader) error {
			if n := len(machine.Decided(rd)); n > 0 || g.Loans > 0 || g.Moving != "" {
				x.t.Errorf("data/%d has %d decisions and %d loans, and moves %q", i, n, g.Loans, g.Moving)
			}
			return nil
		}))
	}
	if want := int64(len(named) + 1); inodes != want {
		x.t.Errorf("the groups have %d inodes, %d have names", inodes, want)
	}
	if found := x.findings(false); len(found) > 0 {
		x.t.Errorf("the check finds %q", found)
	}
}

func newLeaders(c *datatest.Cluster) {
	for _, g := range c.Groups {
		g.Resign()
		g.Lead()
	}
}

// weather loses calls and answers, delivers calls late, changes leaders, and splits and moves slots.
type weather struct {
	on   atomic.Bool
	wg   sync.WaitGroup
	done atomic.Int64 // moves
}

var errLost = dc.Errorf(dc.Unavailable, "", "", "lost on the way")

func (w *weather) between(ctx context.Context, request any, deliver func(context.Context) error) error {
	if !w.on.Load() {
		return deliver(ctx)
	}
	time.Sleep(rand.N(2 * time.Millisecond))
	switch rand.N(40) {
	case 0:
		return errLost
	case 1:
		_ = deliver(ctx)
		return errLost
	case 2:
		time.Sleep(rand.N(4 * time.Second)) // by when its caller may have given up, and its loans be recalled
		_ = deliver(context.WithoutCancel(ctx))
		return errLost
	}
	return deliver(ctx)
}

func (w *weather) start(x tree) (stop func()) {
	w.on.Store(true)
	w.wg.Go(func() {
		for w.on.Load() {
			time.Sleep(rand.N(4 * time.Second))
			g := x.c.Groups[rand.N(groups)]
			g.Resign()
			time.Sleep(rand.N(time.Second))
			g.Lead()
		}
	})
	for range 2 {
		w.wg.Go(func() {
			for w.on.Load() {
				time.Sleep(rand.N(2 * time.Second))
				all, _ := x.d.Groups(x.ctx(), true)
				if len(all) == 0 {
					continue
				}
				if slots := all[rand.N(groups)].GetSlots(); len(slots) > 0 && x.moveSomeOf(int(slots[rand.N(len(slots))].Slot)) == nil {
					w.done.Add(1)
				}
			}
		})
	}
	return func() {
		w.on.Store(false)
		w.wg.Wait()
	}
}

// moveSomeOf moves a slot, or a few of its files, to any group.
func (x tree) moveSomeOf(slot int) (err error) {
	if rand.N(2) == 0 {
		if slot, err = x.d.Split(x.ctx(), slot, 1+rand.Int64N(3), nil); err != nil {
			return err
		}
	}
	return x.d.Move(x.ctx(), slot, rand.N(groups))
}

func rounds(n int) int {
	if os.Getenv("DC_LONG") != "" {
		return 20 * n
	}
	return n
}

// anyName is mostly one that there is, or one in a directory that there is.
func anyName(names []string) string {
	name := string(rune('a' + rand.N(3)))
	if len(names) == 0 || rand.N(8) == 0 {
		return name
	}
	f := strings.Fields(names[rand.N(len(names))])
	if strings.HasPrefix(f[1], "4") && rand.N(2) == 0 {
		return f[0] + "/" + name
	}
	return f[0]
}

// The one group is tested against a model of POSIX in the machine's package; here it is the model.
func TestSeveralGroupsDoWhatOneDoes(t *testing.T) {
	ops := strings.Fields("mkdir mkdir mkdir mkdir create create create link link rename rename rename noreplace exchange exchange unlink rmdir append sticky close")
	for range rounds(2) {
		synctest.Test(t, func(t *testing.T) {
			var w weather
			one, many := datatest.New(t, 2, datatest.Groups(1)), datatest.New(t, 3, datatest.Groups(groups), datatest.Through(w.between))
			model := treeOf(t, one, 2)
			stop := w.start(treeOf(t, many, 3))
			defer stop()
			var history, want []string
			for step := range 250 {
				line, uid := fmt.Sprint(ops[rand.N(len(ops))], " ", anyName(want), " ", anyName(want)), uint32(rand.N(2)*rand.N(3))
				if step%80 == 79 { // as root: another may be refused at once by one group, and later by several
					line, uid = "remove-tree "+anyName(want), 0
				}
				history = append(history, fmt.Sprint(uid, " ", line))
				wantErr, err := model.by(uid).do(line), treeOf(t, many, dc.NodeID(1+rand.N(3))).by(uid).do(line)
				if (err == nil) != (wantErr == nil) || dc.KindOf(err) != dc.KindOf(wantErr) {
					t.Fatalf("got %v, want %v, after\n%s", err, wantErr, strings.Join(history, "\n"))
				}
				if wantErr == nil && strings.HasPrefix(line, "remove-tree") { // link counts follow
					untilPruned(one)
					untilPruned(many)
				}
				want = model.dump()
				if diff := cmp.Diff(treeOf(t, many, dc.NodeID(1+rand.N(3))).dump(), want); diff != "" {
					t.Fatalf("-got +want:\n%s\nafter\n%s", diff, strings.Join(history, "\n"))
				}
			}
			stop()
			treeOf(t, many, 2).rest()
			t.Logf("%d names, %d moves", len(want), w.done.Load())
		})
	}
}

// untilPruned waits until no tree is being removed. A removal may be on its way between groups, as a decision or in a slot.
func untilPruned(c *datatest.Cluster) {
	for quiet, until := 0, time.Now().Add(time.Hour); quiet < 3 && time.Now().Before(until); time.Sleep(100 * time.Millisecond) {
		quiet++
		for _, g := range c.Groups {
			_ = g.Local(func(rd storage.Reader) error {
				if len(machine.Removals(rd, 0, 1)) > 0 || len(machine.Decided(rd)) > 0 || machine.LoadShare(rd).GetLeaving().GetStep() == command.DataLeave_STEP_RELEASE {
					quiet = 0
				}
				return nil
			})
		}
	}
}

func TestDirectoriesThatMoveAtOnceFormNoLoop(t *testing.T) {
	for round := range rounds(2) {
		synctest.Test(t, func(t *testing.T) {
			var w weather
			c := datatest.New(t, 3, datatest.Groups(groups), datatest.Through(w.between))
			x := treeOf(t, c, 1)
			dirs := []file.Ino{file.Root}
			for i := range 7 {
				x.dirIn(i%groups, fmt.Sprint(i))
				dirs = append(dirs, x.ino(fmt.Sprint(i)))
			}
			stop := w.start(x)
			var moved, refused atomic.Int64
			var movers sync.WaitGroup
			for i := range 6 {
				y := treeOf(t, c, dc.NodeID(1+i%3))
				movers.Go(func() {
					for range 40 {
						n := 1 + rand.N(len(dirs)-1)
						a, err := y.d.Stat(y.ctx(), dirs[n], 0)
						if name := fmt.Sprint(n - 1); err == nil {
							_, err = y.d.Rename(y.ctx(), a.Parent, name, dirs[rand.N(len(dirs))], name, 0)
						}
						switch {
						case err == nil:
							moved.Add(1)
						case dc.KindOf(err) == dc.Invalid:
							refused.Add(1)
						case dc.KindOf(err) != dc.NotFound:
							t.Errorf("round %d: %v", round, err)
						}
					}
				})
			}
			movers.Wait()
			stop()
			if got := x.dump(); len(got) != len(dirs)-1 {
				t.Errorf("of %d directories these can be reached: %q", len(dirs)-1, got)
			}
			x.rest()
			t.Logf("%d renames, %d refused, %d moves of slots", moved.Load(), refused.Load(), w.done.Load())
		})
	}
}

// A crash ends all that leaders do between groups at one of their calls, before or after that has arrived, until there are new leaders.
type crash struct {
	left     atomic.Int64 // calls before it; less than 0 while it is not armed
	arrives  bool
	down     atomic.Bool
	happened chan struct{}
}

func (k *crash) between(ctx context.Context, request any, deliver func(context.Context) error) error {
	if _, ok := request.(*dcpb.DataCommandRequest); ok && k.left.Add(-1) == 0 {
		if k.arrives {
			_ = deliver(ctx)
		}
		k.down.Store(true)
		close(k.happened)
	}
	if k.down.Load() {
		return errLost
	}
	return deliver(ctx)
}

// atEveryStep runs a change with a crash at each call between groups in turn, and wants what one run without gives.
func atEveryStep(t *testing.T, prepare func(tree), change func(tree) error) {
	var want []string
	for step, more := 0, true; more; step++ {
		synctest.Test(t, func(t *testing.T) {
			k := &crash{arrives: step%2 == 0, happened: make(chan struct{})}
			c := datatest.New(t, 3, datatest.Groups(groups), datatest.LongLeases(), datatest.Through(k.between))
			x, other := treeOf(t, c, 2), treeOf(t, c, 3)
			prepare(x)
			time.Sleep(10 * time.Second)
			other.dump()
			before := other.dump() // under leases
			k.left.Store(int64(step+1) / 2)
			done := make(chan error, 1)
			go func() { done <- change(x) }()
			select {
			case <-k.happened:
				time.Sleep(6 * time.Second)
				newLeaders(c)
				k.down.Store(false)
			case <-time.After(time.Minute):
				k.left.Store(0)
				if more = step == 0; step == 1 {
					t.Error("no other group is asked")
				}
			}
			if first := other.dump(); step > 0 && !cmp.Equal(first, before) && !cmp.Equal(other.dump(), want) {
				t.Errorf("step %d: it has begun to show, as %q, and is not whole", step, first)
			}
			x.must(<-done)
			if x.rest(); step == 0 {
				want = x.dump()
			}
			if diff := cmp.Diff(other.dump(), want); diff != "" {
				t.Errorf("step %d: -got +want:\n%s", step, diff)
			}
		})
	}
}

// apart makes directories 0, 1 and 2 in those groups, each with a file f, and with a file g and an empty directory d of the next group.
func apart(x tree) {
	for g := range groups {
		x.dirIn(g, fmt.Sprint(g))
		x.dirIn((g+1)%groups, fmt.Sprint(g, "/d"))
		x.run(fmt.Sprintf("create %d/f", g), fmt.Sprintf("create %d/g", g), fmt.Sprintf("append %d/g", g))
	}
	x.run("exchange 0/g 1/g", "exchange 1/g 2/g")
}

func TestAChangeAcrossGroupsSurvivesACrashAtEveryStep(t *testing.T) {
	for _, line := range []string{
		"rename 0/f 1/new", "rename 1/g 2/f", "noreplace 2/g 1/new", "exchange 1/d 2/g", "rename 1/d 2/d", "rename 1 2/d/new",
		"link 1/f 2/new", "unlink 0/g", "rmdir 0/d", "mkdir 1/new",
	} {
		t.Run(line, func(t *testing.T) { atEveryStep(t, apart, func(x tree) error { return x.do(line) }) })
	}
}

func TestAMoveSurvivesACrashAtEveryStep(t *testing.T) {
	atEveryStep(t, func(x tree) {
		apart(x)
		write(x.t, x.c, 1, x.ino("1/f"), 0, []byte("in a block"))
	}, func(x tree) error {
		ino := x.ino("1/f")
		err := x.d.Move(x.ctx(), int(ino.Slot()), 2)
		if err != nil {
			return err
		}
		if p, err := read(x.t, x.c, 2, ino); err != nil || string(p) != "in a block" || x.d.GroupOf(ino.Slot()) != 2 {
			return fmt.Errorf("the file is %q, %v, in data/%d", p, err, x.d.GroupOf(ino.Slot()))
		}
		return nil
	})
}

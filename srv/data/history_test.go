package data_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A history applies the same random changes to a cluster and to the model.
type history struct {
	tree
	random *rand.Rand
	root   *modelFile
	names  int
	log    []string
}

// maxModelNames is the size from which a history makes no more clones.
const maxModelNames = 60

func (h *history) note(words ...string) string {
	h.log = append(h.log, strings.Join(words, " "))
	return h.log[len(h.log)-1]
}

// with calls do for a random name that fits, if there is one.
func (h *history) with(fits func(modelName) bool, do func(modelName)) {
	if all := slices.DeleteFunc(h.root.walk(".", nil), func(n modelName) bool { return !fits(n) }); len(all) > 0 {
		do(all[h.random.IntN(len(all))])
	}
}

func aDir(n modelName) bool          { return n.is(file.Dir) }
func aFile(n modelName) bool         { return n.is(file.Regular) }
func belowRoot(n modelName) bool     { return n.dir != nil }
func withSnapshots(n modelName) bool { return len(n.snapshots) > 0 }

// add gives m a new name in a random directory of the model.
func (h *history) add(m *modelFile) (name string) {
	h.with(aDir, func(dir modelName) {
		h.names++
		name = path.Join(dir.path, fmt.Sprint("n", h.random.IntN(4))) // names are used again
		if dir.entries[path.Base(name)] != nil {
			name += fmt.Sprint("-", h.names)
		}
		dir.entries[path.Base(name)] = m
	})
	return name
}

func (h *history) create() {
	m := newModelFile([]uint32{file.Dir, file.Dir, file.Regular, file.Regular, file.Symlink}[h.random.IntN(5)] | 0o777)
	name := h.add(m)
	if h.note("make", name); m.is(file.Symlink) {
		m.content = []byte(name)
	}
	made := file.Make{Dir: h.ino(path.Dir(name)), Name: path.Base(name), Mode: m.mode, Target: m.content}
	_, _, err := h.d.Make(h.ctx(), made)
	h.must(err)
}

func (h *history) write() {
	h.with(aFile, func(n modelName) {
		off, p := h.random.IntN(3000), noise(h.random.Uint64(), 600+h.random.IntN(300))
		size := []int{3, 300, 1000, 1000}[h.random.IntN(4)] // the smallest pieces get the file compacted
		h.note("write", n.path, fmt.Sprint(off, len(p), size))
		if size < len(p) || h.writeInline(n.path, off, p) != nil {
			h.writePieces(n.path, off, p, size)
		}
		n.resize(max(len(n.content), off+len(p)))
		copy(n.content[off:], p)
	})
}

func (h *history) resize() {
	h.with(aFile, func(n modelName) {
		if len(n.content) == 0 {
			h.run(h.note("append", n.path))
			n.content = []byte("x")
			return
		}
		n.resize(h.random.IntN(2) * h.random.IntN(4000))
		h.note("truncate", n.path, fmt.Sprint(len(n.content)))
		_, err := h.d.SetAttr(h.ctx(), h.ino(n.path), file.SetAttr{Size: new(int64(len(n.content)))})
		h.must(err)
	})
}

func (h *history) setAttributes() {
	h.with(func(n modelName) bool { return belowRoot(n) && !n.is(file.Symlink) }, func(n modelName) {
		h.note("attributes", n.path)
		n.mode ^= h.random.Uint32N(0o777)
		_, err := h.d.SetAttr(h.ctx(), h.ino(n.path), file.SetAttr{Mode: new(n.mode &^ file.TypeMask)})
		if h.must(err); n.tag != "" && h.random.IntN(2) == 0 {
			n.tag = ""
			h.must(h.d.RemoveXattr(h.ctx(), h.ino(n.path), tagName))
			return
		}
		n.tag = fmt.Sprint(len(h.log))
		h.must(h.d.SetXattr(h.ctx(), h.ino(n.path), tagName, []byte(n.tag), 0))
	})
}

func (h *history) link() {
	h.with(aFile, func(n modelName) { h.run(h.note("link", n.path, h.add(n.modelFile))) })
}

func (h *history) rename() {
	h.with(belowRoot, func(n modelName) {
		delete(n.dir.entries, path.Base(n.path))
		h.run(h.note("rename", n.path, h.add(n.modelFile)))
	})
}

func (h *history) replace() {
	h.with(aFile, func(n modelName) {
		h.with(func(o modelName) bool { return aFile(o) && o.modelFile != n.modelFile }, func(o modelName) {
			delete(n.dir.entries, path.Base(n.path))
			o.dir.entries[path.Base(o.path)] = n.modelFile
			h.run(h.note("rename", n.path, o.path))
		})
	})
}

func (h *history) remove() {
	removable := func(n modelName) bool { return belowRoot(n) && !slices.ContainsFunc(n.walk("", nil), withSnapshots) }
	h.with(removable, func(n modelName) {
		delete(n.dir.entries, path.Base(n.path))
		h.run(h.note("remove-tree", n.path))
		untilPruned(h.c) // link counts follow
	})
}

func (h *history) snapshot() {
	h.with(func(n modelName) bool { return len(n.entries) > 0 }, func(n modelName) {
		name := fmt.Sprint("s", len(h.log))
		h.note("snapshot", n.path, name)
		h.takeSnapshot(n.path, name)
		n.snapshots[name] = modelSnapshot{n.deepCopy(map[*modelFile]*modelFile{}), n.lines(h.root)}
	})
}

func (h *history) withSnapshot(do func(dir modelName, name string)) {
	h.with(withSnapshots, func(n modelName) {
		do(n, slices.Sorted(maps.Keys(n.snapshots))[h.random.IntN(len(n.snapshots))])
	})
}

func (h *history) drop() {
	h.withSnapshot(func(dir modelName, name string) {
		h.note("drop", dir.path, name)
		h.expect(dir.path+"@"+name, dir.snapshots[name].lines)
		h.must(h.d.DropSnapshot(h.ctx(), h.ino(dir.path), name))
		delete(dir.snapshots, name)
	})
}

func (h *history) cloneAny() {
	sources := h.root.walk(".", nil)
	if len(sources) > maxModelNames {
		return
	}
	if h.random.IntN(2) == 0 {
		h.withSnapshot(func(dir modelName, name string) {
			sources = dir.snapshots[name].top.walk(path.Join(dir.path, ".dc/snapshots", name), nil)
		})
	}
	source := sources[h.random.IntN(len(sources))]
	name := h.add(source.deepCopy(map[*modelFile]*modelFile{}))
	h.note("clone", source.path, name)
	h.must(h.clone(source.path, name))
}

func (h *history) moveSlot() {
	h.with(belowRoot, func(n modelName) {
		slot, by := h.ino(n.path).Slot(), 1+h.random.IntN(2)
		err := h.d.Move(h.ctx(), int(slot), (h.d.GroupOf(slot)+by)%len(h.c.Groups)) // another move may be under way
		h.note("move", n.path, fmt.Sprint(err))
	})
}

// idle leaves time for purges, compaction and the collection of old versions.
func (h *history) idle() {
	h.note("idle")
	time.Sleep(time.Duration(h.random.IntN(20)) * time.Second)
}

func (x tree) expect(what string, want []string) {
	x.t.Helper()
	if diff := cmp.Diff(x.describe(what), want); diff != "" {
		x.t.Fatalf("%s, -got +want:\n%s", what, diff)
	}
}

func (h *history) compare() {
	h.expect(".", h.root.lines(h.root))
	for _, dir := range h.root.walk(".", nil) {
		for name, s := range dir.snapshots {
			h.expect(dir.path+"@"+name, s.lines)
		}
	}
}

// Seeds take turns: several groups, the same with lost calls and changing leaders, and one group.
func TestRandomHistoriesWithSnapshotsEqualAModel(t *testing.T) {
	for seed := range rounds(3) {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runHistory(t, seed) })
		})
	}
}

func runHistory(t *testing.T, seed int) {
	var w weather
	c := datatest.New(t, 3, datatest.Groups([]int{groups, groups, 1}[seed%3]), datatest.Through(w.between))
	h := &history{random: rand.New(rand.NewPCG(uint64(seed), 0)), root: newModelFile(file.Dir | 0o1777)}
	defer func() {
		if t.Failed() {
			t.Log("the history:\n" + strings.Join(h.log, "\n"))
		}
	}()
	stop := func() {}
	if seed%3 == 1 {
		stop = w.start(treeOf(t, c, 3))
	}
	defer stop()
	changes := []func(){
		h.create, h.create, h.create, h.create, h.write, h.write, h.write, h.resize, h.setAttributes, h.link, h.rename,
		h.rename, h.replace, h.remove, h.snapshot, h.snapshot, h.drop, h.cloneAny, h.cloneAny, h.moveSlot, h.idle,
	}
	for step := range 200 {
		h.tree = treeOf(t, c, dc.NodeID(1+h.random.IntN(3)))
		if changes[h.random.IntN(len(changes))](); step%50 == 25 {
			h.compare()
		}
	}
	stop()
	time.Sleep(time.Minute)
	h.rest()
	h.collect()
	h.compare()
	h.removeAll()
}

// One writer appends to a file of each group in turn, and another moves a name round the groups.
func TestSnapshotsAndClonesOverSeveralGroupsAreOneMoment(t *testing.T) {
	delay := func(ctx context.Context, _ any, deliver func(context.Context) error) error {
		time.Sleep(rand.N(time.Millisecond << rand.N(6)))
		return deliver(ctx)
	}
	synctest.Test(t, func(t *testing.T) {
		x := treeOf(t, datatest.New(t, 3, datatest.Groups(groups), datatest.Through(delay)), 1)
		x.run("mkdir top")
		for g := range groups {
			x.dirIn(g, fmt.Sprint("top/", g))
			x.run(fmt.Sprint("create top/", g, "/log"))
		}
		x.run("create top/0/token")
		var done atomic.Bool
		var writers sync.WaitGroup
		defer writers.Wait()
		defer done.Store(true)
		for node, format := range []string{"append top/%[1]d/log", "rename top/%d/token top/%d/token"} {
			writers.Go(func() {
				y := treeOf(t, x.c, dc.NodeID(2+node))
				for i := 0; !done.Load() && i < dc.InlineFileBytes; i++ {
					if err := y.do(fmt.Sprintf(format, i%groups, (i+1)%groups)); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		moments := map[int]bool{}
		for i := range min(rounds(5), 50) {
			name := fmt.Sprint("n", i)
			x.takeSnapshot("top", name)
			x.must(x.clone("top", name))
			moments[momentOf(t, x.describe("top@"+name))], moments[momentOf(t, x.describe(name))] = true, true
		}
		if len(moments) < 3 {
			t.Errorf("the writer got only to %v", moments)
		}
	})
}

// momentOf gives the number of appends in a copy of that tree, which must be as it was at some moment.
func momentOf(t *testing.T, lines []string) int {
	t.Helper()
	var sizes []int
	for _, line := range lines {
		if words := strings.Fields(line); path.Base(words[0]) == "log" {
			size, _ := strconv.Atoi(words[slices.Index(words, "bytes,")-1])
			sizes = append(sizes, size)
		}
	}
	all := strings.Join(lines, "\n")
	if sizes[0] < sizes[1] || sizes[1] < sizes[2] || sizes[0] > sizes[2]+1 || strings.Count(all, "token is") != 1 {
		t.Fatalf("the tree never was\n%s", all)
	}
	return sizes[0] + sizes[1] + sizes[2]
}

func TestBlocksThatOnlyASnapshotHoldsAreRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datatest.New(t, 5, datatest.Groups(groups), datatest.Care(-1))
		x := treeOf(t, c, 1)
		x.dirIn(1, "top")
		x.run("create top/removed", "create top/compacted")
		removed := write(t, c, 2, x.ino("top/removed"), 0, noise(1, 50_000))
		treeOf(t, c, 2).writePieces("top/compacted", 0, noise(2, 100), 1)
		want := x.describe("top")
		x.takeSnapshot("top", "s")
		x.run("unlink top/removed")
		x.writePieces("top/compacted", 100, noise(3, 200), 1)
		wait(t, "compaction", func() bool {
			content, err := x.d.Content(x.ctx(), x.ino("top/compacted"), 0)
			return err == nil && len(content.Extents) == 1
		})
		x.move("top", 2)
		time.Sleep(file.OpenGrace)
		dead := besides(removed)[:2]
		for _, n := range dead {
			c.Cut(n, true)
			c.Say(n, data.Member{Dead: true})
		}
		wait(t, "three copies elsewhere", func() bool { return isOn(t, c, removed.Block, 3, dead...) })
		x.collect()
		x.expect("top@s", want)
	})
}

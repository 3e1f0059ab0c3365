package data

import (
	"bytes"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/storagetest"
)

const salvageTime = 1 << 60

// salvaged loses some rows of the groups, salvages them in place, and returns the problems by subject.
func salvaged(t *testing.T, lose func(group int, key []byte) bool, runs ...*storagetest.Run) map[string]string {
	var groups []edit.Group
	for number, run := range runs {
		e, err := edit.Open(t.TempDir(), 1)
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()
		g, next, inGap := edit.Group{Editor: e, ID: dc.GroupID(number + 1)}, []byte(nil), false
		e.Do(func(tx storage.Tx) {
			for k, v := range run.Copy().Scan(prefix([]byte{0, 0})) {
				if lose(number, k) {
					inGap = true
					continue
				} else if inGap {
					g.Gaps = append(g.Gaps, storage.Span{Start: next, End: bytes.Clone(k)})
				}
				tx.Set(bytes.Clone(k), append([]byte{}, v...))
				next, inGap = append(bytes.Clone(k), 0), false
			}
		})
		if inGap {
			g.Gaps = append(g.Gaps, storage.Span{Start: next})
		}
		groups = append(groups, g)
	}
	lost := map[string]string{}
	Salvage(groups, maps.All(map[file.BlockID]int{}), salvageTime, 1<<50, func(subject, problem string) {
		lost[subject] += problem + "\n"
	})
	for number, g := range groups {
		Restore(g.Editor, 1, func(file.Location) error { return nil })
		g.View(func(rd storage.Reader) {
			before := runs[number].Copy()
			runs[number].Edit(func(tx storage.Tx) {
				for k := range before.Scan(prefix([]byte{0, 0})) {
					tx.Delete(bytes.Clone(k))
				}
				for k, v := range rd.Scan(prefix([]byte{0, 0})) {
					tx.Set(bytes.Clone(k), append([]byte{}, v...))
				}
			})
		})
		if err := g.Err(); err != nil {
			t.Fatal(err)
		}
	}
	return lost
}

func (u user) writeBlock(ino file.Ino, off int64, content string) {
	b := u.block([]byte(content))
	u.must(u.try(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: &command.DataCommit{
		Ino: uint64(ino), Blocks: []*command.DataLocation{b},
		Pieces: []*command.DataPiece{{Off: off, Len: int64(len(content)), Block: b.Block}},
	}}}))
}

// treeOf returns the inodes at and below a path.
func treeOf(rd storage.Reader, p string, ino file.Ino) map[string]*command.DataInode {
	in, ok := loadInode(rd, ino)
	all := map[string]*command.DataInode{p: in}
	if ok && isDir(in) {
		for name, d := range Children(rd, ino) {
			maps.Copy(all, treeOf(rd, path.Join(p, name), file.Ino(d.Ino)))
		}
	}
	return all
}

// contentOf reads a file. Bytes are unreadable if they lie in no block of w.
func (w *world) contentOf(rd storage.Reader, in *command.DataInode) (content []byte, unreadable []bool) {
	content, unreadable = make([]byte, in.Size), make([]bool, in.Size)
	copy(content[min(in.InlineOff, in.Size):], in.Inline)
	extents, _ := Extents(rd, in, 0, 1<<20)
	for _, e := range extents {
		for at := e.Off; at < min(e.End(), in.Size); at++ {
			if stored, ok := w.blocks[e.Block]; len(e.Inline) > 0 {
				content[at] = e.Inline[at-e.Off]
			} else if unreadable[at] = !ok; ok {
				content[at] = stored[e.BlockOff+at-e.Off]
			}
		}
	}
	return content, unreadable
}

func TestLostExtentsCannotBeRead(t *testing.T) {
	for _, withInode := range []bool{false, true} {
		u := user{newWorld(), t, 0}
		f := u.mk(file.Root, "f", file.Regular|0o644)
		for i := range int64(3) {
			u.writeBlock(f, i*3*dc.MiB, strings.Repeat("x", 3*dc.MiB))
		}
		u.writeBlock(f, 10*dc.MiB, "end")
		lost := salvaged(t, func(_ int, k []byte) bool {
			return bytes.Equal(k, extentKey(f, 0)) || bytes.Equal(k, extentKey(f, 3*dc.MiB)) ||
				withInode && bytes.Equal(k, inodeKey(f))
		}, u.run)
		_, unreadable := u.contentOf(u.run.Copy(), u.inode(f))
		if from, to := slices.Index(unreadable, true), slices.Index(unreadable, false); from != 0 || to != 6*dc.MiB ||
			slices.Contains(unreadable[to:], true) || !strings.Contains(lost["/dc/data/f"], "EIO") {
			t.Errorf("the bytes from %d to %d cannot be read, want the first 6 MiB; reported: %q", from, to, lost)
		}
		u.sound()
	}
}

func TestLostVersionsCostOnlyTheirFilesInSnapshots(t *testing.T) {
	u := user{newWorld(), t, 0}
	other, dir := u.mk(file.Root, "other", file.Dir|0o755), u.mk(file.Root, "d", file.Dir|0o755)
	var files []file.Ino
	for _, name := range []string{"a", "b", "c"} {
		files = append(files, u.mk(dir, name, file.Regular|0o644))
		u.writeBlock(files[len(files)-1], 0, "old")
	}
	u.takeUnpinned(other, "apart")
	old := u.takeUnpinned(dir, "old")
	for _, f := range files {
		u.writeBlock(f, 0, "new")
	}
	latest := u.takeUnpinned(dir, "latest")
	lost := salvaged(t, func(_ int, k []byte) bool {
		return bytes.HasPrefix(k, versionPrefix(inoKey(kindExtent, files[1], 0)))
	}, u.run)
	rd := u.run.Copy()
	if n := len(Snapshots(rd, 0)); n != 3 || lost["/dc/data/d/.dc/snapshots/old/b"] == "" {
		t.Fatalf("%d of 3 snapshots are left; reported: %q", n, lost)
	}
	for id, want := range map[uint64]string{old: "c=old", latest: "a=new b=new c=new"} {
		then, _ := AsOf(rd, file.SnapshotID(id))
		var got []string
		for name, d := range Children(then, dir) {
			in, _ := loadInode(then, file.Ino(d.Ino))
			content, _ := u.contentOf(then, in)
			got = append(got, name+"="+string(content))
		}
		// The gap begins behind the last version of a, so a may have had more.
		if got := strings.TrimPrefix(strings.Join(got, " "), "a=old "); got != want {
			t.Errorf("snapshot %d has %q, want %q", id, got, want)
		}
	}
	u.collectVersions()
	u.sound()
}

// drawKeys returns those of a few neighbouring rows of one kind, or none.
func drawKeys(t *rapid.T, rd storage.Reader) (keys []string) {
	kinds := []byte{kindVersion, kindExtent, kindInode, kindDentry, kindLink, kindCatalog, kindListed, kindMaxTag}
	for k := range rd.Scan(prefix(key(rapid.SampledFrom(kinds).Draw(t, "kind"), 0))) {
		keys = append(keys, string(k))
	}
	from := rapid.IntRange(0, len(keys)).Draw(t, "from")
	return keys[from:min(from+rapid.IntRange(1, 4).Draw(t, "rows"), len(keys))]
}

func TestASalvagedSnapshotShowsNothingFromAnotherTime(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld()
		u := user{w, rt, 0}
		for range 2 {
			rt.Repeat(map[string]func(*rapid.T){
				"make": w.make, "make2": w.make, "link": w.link, "unlink": w.unlink, "rename": w.rename,
				"write": w.write, "write2": w.write, "append": w.appendTo, "truncate": w.truncate, "purge": w.purge,
				"compact": w.compact,
				"take":    func(rt *rapid.T) { u.takeUnpinned(file.Root, fmt.Sprint(w.now)) },
			})
		}
		before := w.run.Copy()
		keys := slices.Concat(drawKeys(rt, before), drawKeys(rt, before))
		lost := salvaged(t, func(_ int, k []byte) bool { return slices.Contains(keys, string(k)) }, w.run)
		u.collectVersions()
		after := w.run.Copy()
		for _, s := range Snapshots(before, 0) {
			top := "/dc/data/.dc/snapshots/" + string(s.Name)
			is, err := AsOf(after, file.SnapshotID(s.Id))
			if err != nil {
				if lost[top] == "" && !slices.Contains(keys, string(recordKey(s.Root, s.Name))) {
					rt.Fatalf("%s is gone; reported: %q", top, lost)
				}
				continue
			}
			was := &SnapshotReader{before, s}
			want, got := treeOf(was, top, file.Root), treeOf(is, top, file.Root)
			for p, in := range got {
				if in == nil || want[p].GetIno() != in.Ino {
					rt.Fatalf("%s is %v, want %v", p, in, want[p])
				} else if !isRegular(in) || in.Btime == salvageTime {
					continue
				}
				content, unreadable := w.contentOf(is, in)
				wanted, _ := w.contentOf(was, want[p])
				for i := range wanted {
					if len(content) != len(wanted) || content[i] != wanted[i] && !unreadable[i] {
						rt.Fatalf("byte %d of %s is wrong; reported: %q", i, p, lost)
					}
				}
			}
			for p, in := range want {
				entry := dentryKey(file.Ino(want[path.Dir(p)].GetIno()), []byte(path.Base(p)))
				gone := slices.Contains(keys, string(inodeKey(inoOf(in)))) || // from the live tree too
					slices.Contains(keys, string(entry)) && len(lost) > 0
				if got[p] == nil && got[path.Dir(p)] != nil && lost[p] == "" && !gone {
					rt.Fatalf("%s is missing; reported: %q", p, lost)
				}
			}
		}
		for _, f := range everything(after) {
			if f.Mend == nil {
				rt.Fatalf("%s: %s", f.Where, f.Text)
			}
		}
	})
}

// An inFlight is two groups. Directory "there" of the second has a file.
type inFlight struct {
	*testing.T
	runs     []*storagetest.Run
	dir, ino file.Ino
}

func (g *inFlight) do(group int, c *command.DataCommand) *command.DataResult {
	g.Helper()
	c.Version, c.Caller, c.Now = newest, &command.DataCaller{}, 1
	out, err := g.runs[group].Apply(encode(c))
	if err != nil {
		g.Fatalf("%T: %v", c.Op, err)
	}
	res := &command.DataResult{}
	decode("result", out, res)
	return res
}

func newInFlight(t *testing.T) *inFlight {
	g := &inFlight{T: t, dir: file.FirstIno(1) + 2}
	for number := range uint32(2) {
		g.runs = append(g.runs, groupWith(&command.DataShare{Number: number, Groups: 2}))
		g.runs[number].Edit(func(tx storage.Tx) { tx.Set(usageKey(), encode(&command.DataUsage{Seq: 9})) })
	}
	name := &command.DataName{Dir: uint64(file.Root), Name: []byte("there"), Ino: uint64(g.dir), Type: file.Dir}
	g.runs[0].Edit(func(tx storage.Tx) { tx.Set(EntryOf(name)) })
	g.runs[1].Edit(func(tx storage.Tx) {
		tx.Set(inodeKey(g.dir), encode(&command.DataInode{
			Ino: name.Ino, Mode: file.Dir | 0o755, Nlink: dirLinks, Parent: name.Dir, Name: name.Name,
		}))
	})
	made := &command.DataMake{Parent: name.Ino, Name: []byte("f"), Mode: file.Regular | 0o644}
	g.ino = inoOf(g.do(1, &command.DataCommand{Op: &command.DataCommand_Make{Make: made}}).Inode)
	return g
}

// rename lends the file and its directory to the first group, which may then decide to move it to the root.
func (g *inFlight) rename(decided bool) {
	lend := &command.DataLend{Id: 7, Ino: uint64(g.dir), Names: [][]byte{[]byte("f")}}
	g.do(1, &command.DataCommand{Op: &command.DataCommand_Lend{Lend: lend}})
	if decided {
		g.do(0, &command.DataCommand{
			Loans: []*command.DataLoan{Loan(g.runs[1].Copy(), lend)},
			Op: &command.DataCommand_Rename{Rename: &command.DataRename{
				Parent: uint64(g.dir), Name: []byte("f"), NewParent: uint64(file.Root), NewName: []byte("f"),
			}},
		})
	}
}

// move copies the slot of the directory to the first group, and may release it.
func (g *inFlight) move(released bool) {
	leave := &command.DataLeave{Step: command.DataLeave_STEP_BEGIN, Slot: 1}
	step := &command.DataCommand{Op: &command.DataCommand_Leave{Leave: leave}}
	leave.Epoch = g.do(1, step).Epoch
	parcel, _ := Parcel(g.runs[1].Copy(), SlotKeys(g.runs[1].Copy(), 1, ""))
	parcel.Slot, parcel.From, parcel.Epoch = 1, 1, leave.Epoch
	g.do(0, &command.DataCommand{Op: &command.DataCommand_Arrive{Arrive: parcel}})
	leave.Step = command.DataLeave_STEP_FREEZE
	if g.do(1, step); released {
		leave.Step = command.DataLeave_STEP_RELEASE
		g.do(1, step)
	}
}

// finish does what the first leaders do.
func (g *inFlight) finish() {
	share := LoadShare(g.runs[1].Copy())
	for _, loan := range share.GetLoans() {
		settle, ok := Decision(g.runs[0].Copy(), loan.Id)
		if !ok {
			settle = &command.DataSettle{Id: loan.Id}
		}
		g.do(1, &command.DataCommand{Op: &command.DataCommand_Settle{Settle: settle}})
	}
	l := share.GetLeaving()
	if l == nil {
		return
	}
	arrive := &command.DataArrive{Step: command.DataArrive_STEP_TAKE, Slot: l.Slot, From: 1, Epoch: l.Epoch}
	if l.Step != command.DataLeave_STEP_RELEASE {
		if arrive.Step = command.DataArrive_STEP_DROP; l.Step != command.DataLeave_STEP_CANCEL {
			l.Step = command.DataLeave_STEP_CANCEL
			g.do(1, &command.DataCommand{Op: &command.DataCommand_Leave{Leave: l}})
		}
	}
	g.do(0, &command.DataCommand{Op: &command.DataCommand_Arrive{Arrive: arrive}})
	l.Step = command.DataLeave_STEP_END
	g.do(1, &command.DataCommand{Op: &command.DataCommand_Leave{Leave: l}})
}

// names returns those of the file, and fails if an entry names nothing.
func (g *inFlight) names() (names []string) {
	all := []storage.Reader{g.runs[0].Copy(), g.runs[1].Copy()}
	if LoadShare(all[0]).Has(1) == LoadShare(all[1]).Has(1) {
		g.Fatal("not exactly one group has the slot")
	}
	for _, rd := range all {
		for n := range Names(rd) {
			ino := file.Ino(n.Ino)
			home := all[slices.IndexFunc(all, func(rd storage.Reader) bool { return LoadShare(rd).Owns(ino) })]
			if !LoadShare(rd).Owns(file.Ino(n.Dir)) {
				continue
			} else if _, ok := loadInode(home, ino); !ok {
				g.Errorf("%q in %d names nothing", n.Name, n.Dir)
			} else if ino == g.ino {
				names = append(names, fmt.Sprint(n.Dir, "/", string(n.Name)))
			}
		}
	}
	return names
}

func TestWhatIsInFlightBetweenGroupsEndsAfterASalvage(t *testing.T) {
	for name, begin := range map[string]func(*inFlight, bool){"rename": (*inFlight).rename, "move": (*inFlight).move} {
		for _, decided := range []bool{false, true} {
			whole := newInFlight(t)
			begin(whole, decided)
			states := []storage.Reader{whole.runs[0].Copy(), whole.runs[1].Copy()}
			whole.finish()
			for group, rd := range states {
				for row := range rd.Scan(prefix([]byte{0, 0})) {
					t.Run(fmt.Sprintf("%s %v %d %c%x", name, decided, group, row[2], row[3:]), func(t *testing.T) {
						g := newInFlight(t)
						begin(g, decided)
						lost := salvaged(t, func(n int, k []byte) bool { return n == group && bytes.Equal(k, row) },
							g.runs...)
						g.finish()
						if got, want := g.names(), whole.names(); !slices.Equal(got, want) && len(lost) == 0 {
							t.Errorf("the file has the names %q, want %q, and nothing is reported", got, want)
						}
					})
				}
			}
		}
	}
}

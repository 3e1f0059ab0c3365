package data

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A user gives a world commands that must succeed, unless the method returns an error.
type user struct {
	*world
	t   interface{ Fatalf(string, ...any) }
	uid uint32
}

func (u user) as(uid uint32) user { u.uid = uid; return u }

func (u user) try(c *command.DataCommand) (*command.DataResult, error) {
	c.Caller = &command.DataCaller{Uid: u.uid, Gid: u.uid}
	return u.do(c)
}

func (u user) must(res *command.DataResult, err error) *command.DataResult {
	if err != nil {
		u.t.Fatalf("as %d: %v", u.uid, err)
	}
	return res
}

func (u user) create(dir file.Ino, name string, mode uint32) (*command.DataResult, error) {
	return u.try(&command.DataCommand{Op: &command.DataCommand_Make{Make: &command.DataMake{Parent: uint64(dir), Name: []byte(name), Mode: mode}}})
}

func (u user) mk(dir file.Ino, name string, mode uint32) file.Ino {
	return inoOf(u.must(u.create(dir, name, mode)).Inode)
}

// fill makes n files whose names come before all letters.
func (u user) fill(dir file.Ino, n int) {
	for i := range n {
		u.mk(dir, fmt.Sprintf("%04d", i), file.Regular|0o644)
	}
}

func (u user) ln(ino, dir file.Ino, name string) (*command.DataResult, error) {
	return u.try(&command.DataCommand{Op: &command.DataCommand_Link{Link: &command.DataLink{Ino: uint64(ino), Parent: uint64(dir), Name: []byte(name)}}})
}

func (u user) mv(dir file.Ino, name string, to file.Ino, newName string) (*command.DataResult, error) {
	return u.try(&command.DataCommand{Op: &command.DataCommand_Rename{Rename: &command.DataRename{
		Parent: uint64(dir), Name: []byte(name), NewParent: uint64(to), NewName: []byte(newName),
	}}})
}

func (u user) removeTree(dir file.Ino, name string) (*command.DataResult, error) {
	return u.try(&command.DataCommand{Op: &command.DataCommand_Unlink{Unlink: &command.DataUnlink{Parent: uint64(dir), Name: []byte(name), Tree: true}}})
}

func (u user) view(fn func(storage.Reader)) {
	_ = u.run.View(func(rd storage.Reader) error { fn(rd); return nil })
}

// step prunes the first tree of the queue once, as the leader does; false if there is none.
func (u user) step() bool {
	var tops []file.Ino
	u.view(func(rd storage.Reader) { tops = Removals(rd, 0, 1) })
	if len(tops) > 0 {
		u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Prune{Prune: &command.DataPrune{Top: uint64(tops[0])}}}))
	}
	return len(tops) > 0
}

func (u user) finish() (steps int) {
	for ; u.step(); steps++ {
		if steps > 1000 {
			u.t.Fatalf("the removal does not end")
		}
	}
	u.sound()
	return steps
}

func (u user) sound() {
	u.view(func(rd storage.Reader) {
		if found := everything(rd); len(found) > 0 {
			u.t.Fatalf("found %v", found)
		}
	})
}

// walk gives the inodes below the root by their paths.
func (u user) walk() map[string]file.Ino {
	all := map[string]file.Ino{}
	var down func(storage.Reader, string, file.Ino)
	down = func(rd storage.Reader, at string, dir file.Ino) {
		entries, _ := List(rd, dir, nil, 1<<20)
		for _, e := range entries {
			all[path.Join(at, string(e.Name))] = inoOf(e.Inode)
			down(rd, path.Join(at, string(e.Name)), inoOf(e.Inode))
		}
	}
	u.view(func(rd storage.Reader) { down(rd, "", file.Root) })
	return all
}

// wantPaths compares all paths with patterns, in order.
func (u user) wantPaths(want ...string) {
	var got []string
	for p := range u.walk() {
		got = append(got, p)
	}
	slices.Sort(got)
	if !slices.EqualFunc(got, want, func(p, pattern string) bool { ok, _ := path.Match(pattern, p); return ok }) {
		u.t.Fatalf("there are %d paths, %q; want %q", len(got), got[:min(len(got), 20)], want)
	}
}

// live gives the inodes that count a name.
func (u user) live(dirsOnly bool) []file.Ino {
	all := []file.Ino{file.Root}
	u.view(func(rd storage.Reader) {
		for _, ino := range inosOf(rd, kindInode, file.Root, 1<<20) {
			if in, _ := loadInode(rd, ino); in.Nlink > 0 && (isDir(in) || !dirsOnly) {
				all = append(all, ino)
			}
		}
	})
	return all
}

const ada, bob = 1001, 1002

func TestATreeGoesAtOnceAndIsPrunedInSteps(t *testing.T) {
	u := user{newWorld(), t, ada}
	top := u.mk(file.Root, "top", file.Dir|0o755)
	deep := top
	for range 2 * file.PruneNames {
		deep = u.mk(deep, "d", file.Dir|0o755)
	}
	u.fill(deep, 2*file.PruneNames)
	u.mk(top, "closed", file.Dir) // and empty, so that rm -rf removes it
	shared := u.mk(deep, "shared", file.Regular|0o644)
	u.must(u.ln(shared, file.Root, "outside"))
	u.must(u.removeTree(file.Root, "top"))
	u.wantPaths("outside")
	u.sound()
	if steps := u.finish(); steps != 7 {
		t.Errorf("%d steps, want 7", steps)
	}
	if got, want := u.live(false), []file.Ino{file.Root, shared}; !slices.Equal(got, want) || u.inode(shared).Nlink != 1 {
		t.Errorf("left are %v, want %v with one link", got, want)
	}
}

func TestRemoveTreeTakesOneName(t *testing.T) {
	u := user{newWorld(), t, ada}
	u.mk(u.mk(file.Root, "d", file.Dir|0o755), "f", file.Regular)
	for name, want := range map[string]dc.Kind{
		"": dc.Invalid, ".": dc.Invalid, "..": dc.Invalid, "d/f": dc.Invalid, ".dc": dc.NotOwner, "e": dc.NotFound, strings.Repeat("x", 70_000): dc.NameTooLong,
	} {
		if _, err := u.removeTree(file.Root, name); !errors.Is(err, want) {
			t.Errorf("%.10q: %v, want %v", name, err, want)
		}
	}
	if _, err := u.as(bob).removeTree(file.Root, "d"); !errors.Is(err, dc.NotOwner) {
		t.Errorf("another's, in a sticky directory: %v", err)
	}
	u.wantPaths("d", "d/f")
}

func TestNobodyRemovesWhatRmCouldNot(t *testing.T) {
	for name, mode := range map[string]uint32{"not writable": 0o755, "not readable": 0o733, "not searchable": 0o766, "sticky": 0o1777} {
		t.Run(name, func(t *testing.T) {
			u := user{newWorld(), t, ada}
			top := u.mk(file.Root, "top", file.Dir|0o777)
			u.as(bob).mk(u.as(bob).mk(top, "bob", file.Dir|mode), "his", file.Regular|0o666)
			u.mk(top, "later", file.Regular)
			if _, err := u.removeTree(file.Root, "top"); !errors.Is(err, dc.Denied) && !errors.Is(err, dc.NotOwner) {
				t.Fatalf("a small tree: %v", err)
			}
			u.wantPaths("top", "top/bob", "top/bob/his", "top/later")
			u.fill(top, file.ForeseenNames)
			u.must(u.removeTree(file.Root, "top"))
			u.wantPaths()
			u.finish()
			u.wantPaths("top", "top/bob", "top/bob/his")
			u.must(u.as(0).removeTree(file.Root, "top"))
			u.finish()
			u.wantPaths()
		})
	}
}

func TestARefusalNamesOnlyWhatWouldStay(t *testing.T) {
	for refused, mode := range map[string]uint32{"his": 0o755, "bob": 0o700} {
		u := user{newWorld(), t, ada}
		at := u.mk(file.Root, "top", file.Dir|0o777)
		for range 100 {
			at = u.mk(at, strings.Repeat("x", dc.MaxNameBytes), file.Dir|0o777)
		}
		u.as(bob).mk(u.as(bob).mk(at, "bob", file.Dir|mode), "his", file.Regular)
		_, err := u.removeTree(file.Root, "top")
		if text := fmt.Sprint(err); !errors.Is(err, dc.Denied) || !strings.Contains(text, "top: "+refused+": ") {
			t.Errorf("%d bytes: %.200s", len(text), text)
		}
	}
}

func TestOneDirectoryStandsInForAUsersLostAndFound(t *testing.T) {
	u := user{newWorld(), t, ada}
	u.mk(file.Root, file.LostAndFound, file.Dir|0o700)
	u.mk(file.Root, file.LostAndFound+".0", file.Dir|0o700)
	u.as(0).mk(file.Root, file.LostAndFound+".00", file.Dir|0o755)
	for _, name := range []string{"a", "b"} {
		home := u.mk(file.Root, "home", file.Dir|0o700)
		top := u.mk(home, name, file.Dir|0o777)
		u.mk(top, "hers", file.Regular)
		u.must(u.removeTree(home, name))
		u.as(bob).mk(u.as(bob).mk(top, "bob", file.Dir|0o755), "his", file.Regular)
		u.must(u.removeTree(file.Root, "home"))
		u.finish()
	}
	u.wantPaths("lost+found", "lost+found.0", "lost+found.00", "lost+found.*", "*/a", "*/a/bob", "*/a/bob/his", "*/b", "*/b/bob", "*/b/bob/his")
}

func TestWhatIsLeftOfATreeFindsAPlace(t *testing.T) {
	for name, tc := range map[string]struct {
		meanwhile func(u user, home, top file.Ino)
		want      []string
	}{
		"its name is taken": {
			func(u user, home, _ file.Ino) { u.mk(home, "top", file.Regular) },
			[]string{"home", "home/top", "home/top.*", "home/top.*/bob", "home/top.*/bob/his"},
		},
		"its parent is gone": {
			func(u user, _, _ file.Ino) { u.must(u.removeTree(file.Root, "home")) },
			[]string{"lost+found", "lost+found/top", "lost+found/top/bob", "lost+found/top/bob/his"},
		},
		"its parent is inside it, and somebody has made lost+found": {
			func(u user, _, top file.Ino) {
				u.must(u.mv(file.Root, "home", u.as(bob).mk(top, "x", file.Dir|0o733), "home"))
				u.mk(file.Root, file.LostAndFound, file.Dir|0o700)
			},
			[]string{"lost+found", "lost+found.*", "*/top", "*/top/bob", "*/top/bob/his", "*/top/x", "*/top/x/home"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			u := user{newWorld(), t, ada}
			home := u.mk(file.Root, "home", file.Dir|0o700)
			top := u.mk(home, "top", file.Dir|0o777)
			u.mk(top, "hers", file.Regular)
			u.must(u.removeTree(home, "top"))
			u.as(bob).mk(u.as(bob).mk(top, "bob", file.Dir|0o755), "his", file.Regular) // his working directory is there
			tc.meanwhile(u, home, top)
			u.finish()
			u.wantPaths(tc.want...)
			if in := u.inode(file.Ino(u.inode(top).Parent)); inoOf(in) != home && (in.Uid != 0 || in.Mode != file.Dir|0o700) {
				t.Errorf("it lies in a directory of user %d with mode %o", in.Uid, in.Mode)
			}
		})
	}
}

func TestADirectoryThatIsMovedOutOfATreeIsSafe(t *testing.T) {
	u := user{newWorld(), t, 0}
	top := u.mk(file.Root, "top", file.Dir|0o755)
	sub := u.mk(top, "sub", file.Dir|0o755)
	u.fill(sub, file.PruneNames-1)
	u.mk(sub, "saved", file.Regular)
	u.must(u.removeTree(file.Root, "top"))
	u.step()
	u.must(u.mv(top, "sub", file.Root, "sub"))
	u.finish()
	u.wantPaths("sub", "sub/saved")
}

// Processes that are in a tree go on with whatever they like while it is pruned.
func TestPruningTakesAllOfATreeAndNothingElse(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		u := user{newWorld(), t, 0}
		dir := func() file.Ino { return rapid.SampledFrom(u.live(true)).Draw(t, "dir") }
		name := func() string { return rapid.SampledFrom([]string{"+", "a"}).Draw(t, "name") } // before and after what fill makes
		step := func() bool {
			before := u.walk()
			more := u.step()
			if diff := cmp.Diff(u.walk(), before); diff != "" {
				t.Fatal(diff)
			}
			return more
		}
		mkdir := func(*rapid.T) { _, _ = u.create(dir(), name(), file.Dir|0o755) }
		filled := u.mk(u.mk(file.Root, "a", file.Dir|0o755), "a", file.Dir|0o755)
		u.fill(filled, file.PruneNames+2)
		t.Repeat(map[string]func(*rapid.T){
			"mkdir": mkdir, "mkdir2": mkdir,
			"link":   func(*rapid.T) { _, _ = u.ln(rapid.SampledFrom(u.live(false)).Draw(t, "file"), dir(), name()) },
			"rename": func(*rapid.T) { _, _ = u.mv(dir(), name(), dir(), name()) },
			"remove": func(*rapid.T) { _, _ = u.removeTree(dir(), name()) },
			"prune":  func(*rapid.T) { step(); u.sound() },
		})
		for step() {
		}
		u.sound()
		named := map[file.Ino]bool{file.Root: true}
		for _, ino := range u.walk() {
			named[ino] = true
		}
		if live := u.live(false); len(live) != len(named) {
			t.Fatalf("%d inodes are left, %d have a path", len(live), len(named))
		}
	})
}

func TestAPurgeThatEndsWithAFileCountsItOnce(t *testing.T) {
	for version, want := range map[uint32]int64{FirstVersion: 0, TreeVersion: 1} { // old logs keep their fault
		u := user{newWorld(), t, 0}
		u.fill(u.mk(file.Root, "top", file.Dir|0o755), rowsPerStep)
		u.must(u.removeTree(file.Root, "top"))
		u.finish()
		purge := &command.DataPurge{}
		u.view(func(rd storage.Reader) {
			for _, ino := range Orphans(rd, 0, 2*rowsPerStep) {
				purge.Inos = append(purge.Inos, uint64(ino))
			}
		})
		for range 2 {
			_, err := u.run.Apply(encode(&command.DataCommand{Version: version, Op: &command.DataCommand_Purge{Purge: purge}}))
			u.must(nil, err)
		}
		u.view(func(rd storage.Reader) {
			if got, _ := Usage(rd); got != want {
				t.Errorf("version %d: %d inodes are counted, want %d", version, got, want)
			}
		})
	}
}

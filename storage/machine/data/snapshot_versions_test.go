package data

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

func (u user) catalogStep(step *command.DataCatalogStep) (*command.DataResult, error) {
	return u.do(&command.DataCommand{Op: &command.DataCommand_CatalogStep{CatalogStep: step}})
}

func (u user) publishList() {
	op := &command.DataCommand_SnapshotList{}
	u.view(func(rd storage.Reader) { op.SnapshotList = CatalogList(rd) })
	u.must(u.do(&command.DataCommand{Op: op}))
}

// takeUnpinned leaves the directory free to be removed.
func (u user) takeUnpinned(dir file.Ino, name string) uint64 {
	s := &command.DataSnapshot{Root: uint64(dir), Name: []byte(name)}
	id := u.must(u.catalogStep(&command.DataCatalogStep{Step: command.DataCatalogStep_STEP_BEGIN, Snapshot: s})).Epoch
	u.publishList()
	u.must(u.catalogStep(&command.DataCatalogStep{Step: command.DataCatalogStep_STEP_COMMIT, Revision: id}))
	return id
}

func (u user) dropRecord(s *command.DataSnapshot) {
	u.must(u.catalogStep(&command.DataCatalogStep{Step: command.DataCatalogStep_STEP_DROP, Snapshot: s}))
	u.publishList()
}

// collectVersions does what the leader's collector does, in very small commands.
func (u user) collectVersions() {
	rd := u.run.Copy()
	list := SnapshotList(rd)
	for _, ino := range Versioned(rd, 0, 1<<20) {
		review, now := &Review{Ino: ino, List: list}, u.run.Copy()
		for i, parents := range ParentsAt(now, ino, list.All) {
			then := &SnapshotReader{now, list.All[i]}
			if ino == then.Root() || slices.ContainsFunc(parents, func(dir file.Ino) bool {
				above, _ := then.Ancestors(dir, 1<<20)
				return len(above) > 0 && inoOf(above[len(above)-1]) == then.Root()
			}) {
				review.Within = append(review.Within, list.All[i])
			}
		}
		for done := false; !done; {
			drop := &command.DataDropVersions{Revision: list.Revision}
			u.view(func(rd storage.Reader) { done = review.Next(rd, drop, new(3)) })
			u.must(u.do(&command.DataCommand{Op: &command.DataCommand_DropVersions{DropVersions: drop}}))
		}
	}
}

// rowsBelow gives all rows of a tree, scanned in both directions, and notes its blocks.
func rowsBelow(rd storage.Reader, ino file.Ino, blocks map[string]bool) (rows []string) {
	in, _ := loadInode(rd, ino)
	rows = append(rows, string(encode(in)))
	for _, kind := range []byte{kindExtent, kindDentry, kindLink, kindXattr} {
		span := prefix(inoKey(kind, ino, 0))
		for _, span.Reverse = range []bool{false, true} {
			for k, v := range rd.Scan(span) {
				rows = append(rows, string(k)+string(v))
				if e, ok := extentIn(k, v); ok {
					blocks[string(e.block)] = true
				}
			}
		}
	}
	for name := []byte(nil); ; {
		page, _ := List(rd, ino, name, 1)
		if len(page) == 0 {
			return rows
		}
		name, rows = page[0].Name, append(rows, rowsBelow(rd, inoOf(page[0].Inode), blocks)...)
	}
}

func TestVersionsKeepAllThatSnapshotsShowAndNoOtherBlock(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w, want := newWorld(), map[uint64][]string{}
		u := user{w, t, 0}
		u.takeUnpinned(file.Root, "empty")
		want[1] = rowsBelow(w.run.Copy(), file.Root, map[string]bool{})
		verify := func(t *rapid.T) {
			u.collectVersions()
			rd, blocks := w.run.Copy(), map[string]bool{}
			for _, s := range SnapshotList(rd).All {
				if got := rowsBelow(&SnapshotReader{rd, s}, file.Ino(s.Root), blocks); !slices.Equal(got, want[s.Id]) {
					t.Fatalf("snapshot %d has\n%q, want\n%q", s.Id, got, want[s.Id])
				}
			}
			for ino := range maps.Keys(w.files) {
				rowsBelow(rd, ino, blocks)
			}
			if u.sound(); BlockCount(rd) != len(blocks) {
				t.Fatalf("%d blocks are kept, and %d are shown", BlockCount(rd), len(blocks))
			}
		}
		actions := map[string]func(*rapid.T){
			"make": w.make, "make2": w.make, "link": w.link, "unlink": w.unlink, "rename": w.rename, "write": w.write,
			"write2": w.write, "append": w.appendTo, "truncate": w.truncate, "purge": w.purge, "copy": w.copy,
			"compact": w.compact, "verify": verify,
			"take": func(t *rapid.T) {
				dir := w.anyDir(t, "root")
				want[u.takeUnpinned(dir, fmt.Sprint(w.now))] = rowsBelow(w.run.Copy(), dir, map[string]bool{})
			},
			"drop": func(t *rapid.T) {
				if all := Snapshots(w.run.Copy(), 0); len(all) > 1 {
					u.dropRecord(rapid.SampledFrom(all).Draw(t, "snapshot"))
				}
			},
		}
		for range 2 {
			t.Repeat(actions)
			verify(t)
		}
		for _, s := range Snapshots(w.run.Copy(), 0) {
			u.dropRecord(s)
		}
		if verify(t); len(Versioned(w.run.Copy(), 0, 1)) > 0 {
			t.Fatal("versions are left without a snapshot")
		}
		w.check(t)
	})
}

func TestVersionsOfTheTrashAreNotKept(t *testing.T) {
	u := user{newWorld(), t, 0}
	d := u.rootTrash()
	for _, name := range []string{"before", "after"} {
		u.overwrite(t, uint64(u.mk(file.Root, name, file.Regular|0o644)), 0, 100)
	}
	before := u.must(u.discard(d, file.Root, "before")).Inode.Ino
	u.takeUnpinned(file.Root, "s")
	after := u.must(u.discard(d, file.Root, "after")).Inode.Ino
	u.emptyTrashes()
	purge := &command.DataPurge{Inos: []uint64{before, after}}
	u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Purge{Purge: purge}}))
	u.collectVersions()
	kept := slices.Collect(maps.Keys(maps.Collect(keptExtents(u.run.Copy()))))
	if !slices.Equal(kept, []file.Ino{file.Ino(after)}) {
		t.Errorf("the extents of %v are kept, want those of %d", kept, after)
	}
}

func TestAPinnedDirectoryOutlivesEveryRemoval(t *testing.T) {
	u := user{newWorld(), t, 0}
	top := u.mk(file.Root, "top", file.Dir|0o755)
	dir := u.mk(top, "dir", file.Dir|0o755)
	pin := func(revision uint64, pinned bool) {
		c := &command.DataPin{Ino: uint64(dir), Revision: revision, Pinned: pinned}
		u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Pin{Pin: c}}))
	}
	pin(2, true)
	pin(1, false) // late
	u.mk(top, "other", file.Dir|0o755)
	_, replaced := u.mv(top, "other", top, "dir")
	if _, removed := u.removeTree(top, "dir"); !errors.Is(replaced, dc.NotEmpty) || !errors.Is(removed, dc.NotEmpty) {
		t.Errorf("rename: %v; remove-tree: %v; want both refused", replaced, removed)
	}
	u.must(u.removeTree(file.Root, "top"))
	u.finish()
	u.wantPaths("top", "top/dir")
	u.must(u.discard(u.rootTrash(), file.Root, "top"))
	u.emptyTrashes()
	u.wantPaths("lost+found", "lost+found/top", "lost+found/top/dir")
	pin(3, false)
	u.must(u.removeTree(top, "dir"))
}

func TestRecoveryBringsNoDroppedSnapshotBack(t *testing.T) {
	forced, safe := user{newWorld(), t, 0}, user{newWorld(), t, 0}
	for _, u := range []user{forced, safe} {
		u.takeUnpinned(file.Root, "dropped")
		u.takeUnpinned(file.Root, "kept")
	}
	safe.dropRecord(Snapshots(safe.run.Copy(), 0)[0])
	forgotten := safe.takeUnpinned(file.Root, "forgotten")
	layout := MergeLayouts([]storage.GroupState{{Reader: forced.run.Copy(), Forced: true}, {Reader: safe.run.Copy()}})
	forced.run.Edit(func(tx storage.Tx) { Recover(tx, 0, layout, 1) })
	if all := Snapshots(forced.run.Copy(), 0); len(all) != 1 || string(all[0].Name) != "kept" {
		t.Errorf("the catalog has %v, want only kept", all)
	}
	if id := forced.takeUnpinned(file.Root, "new"); id <= forgotten {
		t.Errorf("a new snapshot has the id %d, want one above %d", id, forgotten)
	}
}

func TestAPinnedPartOfARemovalGetsNoSecondName(t *testing.T) {
	u := user{newWorld(), t, 0}
	top := u.mk(file.Root, "top", file.Dir|0o755)
	dir := uint64(u.mk(top, "dir", file.Dir|0o755))
	u.mk(file.Ino(dir), "behind", file.Regular|0o644)
	pin := &command.DataPin{Ino: dir, Revision: 1, Pinned: true}
	u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Pin{Pin: pin}}))
	u.must(u.removeTree(file.Root, "top"))
	part := &command.DataRemoval{Parent: uint64(top), At: dir, After: []byte("z")}
	prune := &command.DataPrune{Top: dir, Within: uint64(top), Part: part}
	u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Prune{Prune: prune}}))
	u.finish()
	u.wantPaths("top", "top/dir")
}

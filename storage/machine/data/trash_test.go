package data

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

func (u user) setTrash(dir file.Ino) (*command.DataResult, error) {
	c := &command.DataConfigure{Ino: uint64(dir), Settings: StoredSettings(file.Settings{Trash: time.Hour})}
	return u.try(&command.DataCommand{Op: &command.DataCommand_Configure{Configure: c}})
}

// rootTrash gives the root a trash, and returns what removals into it carry.
func (u user) rootTrash() *command.DataDiscard {
	return &command.DataDiscard{Tree: uint64(file.Root), Trash: u.must(u.as(0).setTrash(file.Root)).Inode.Trash}
}

func (u user) discard(d *command.DataDiscard, dir file.Ino, name string) (*command.DataResult, error) {
	c := &command.DataUnlink{Parent: uint64(dir), Name: []byte(name), Tree: true}
	return u.try(&command.DataCommand{Discard: d, Op: &command.DataCommand_Unlink{Unlink: c}})
}

func (u user) entries(dir file.Ino) (all map[string]*command.DataDentry) {
	u.view(func(rd storage.Reader) { all = maps.Collect(Entries(rd, dir, "")) })
	return all
}

// emptyTrashes does what the leader does when all is due, and returns how many trashes are left.
func (u user) emptyTrashes() int {
	for {
		var trashes []file.Ino
		var due []*command.DataExpire
		u.finish()
		u.view(func(rd storage.Reader) { trashes = Trashes(rd) })
		for _, ino := range trashes {
			if Abandoned(u.inode(ino)) {
				due = append(due, &command.DataExpire{Trash: uint64(ino)})
			}
			for name, e := range u.entries(ino) {
				due = append(due,
					&command.DataExpire{Trash: uint64(ino), Name: []byte(name), Ino: e.Ino, Removed: e.Removed})
			}
		}
		if len(due) == 0 {
			return len(trashes)
		}
		for _, c := range due {
			u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Expire{Expire: c}}))
		}
	}
}

func TestTrashExpiryDeletesOnlyWhatTheRemoverCould(t *testing.T) {
	u := user{newWorld(), t, ada}
	d := u.rootTrash()
	home := u.as(0).mk(u.as(0).mk(file.Root, "roots", file.Dir|0o711), "open", file.Dir|0o777)
	u.mk(home, "f", file.Regular|0o644)
	u.must(u.discard(d, home, "f"))
	top := u.mk(file.Root, "top", file.Dir|0o777)
	u.fill(top, file.ForeseenNames)
	u.as(bob).mk(u.as(bob).mk(top, "bobs", file.Dir|0o755), "f", file.Regular|0o644)
	u.must(u.discard(d, file.Root, "top"))
	u.emptyTrashes()
	u.wantPaths("lost+found", "lost+found/top", "lost+found/top/bobs", "lost+found/top/bobs/f", "roots", "roots/open")
}

func TestTrashIgnoresALateExpiry(t *testing.T) {
	u := user{newWorld(), t, ada}
	d := u.rootTrash()
	trash, f := file.Ino(d.Trash), u.mk(file.Root, "f", file.Regular|0o644)
	u.must(u.discard(d, file.Root, "f"))
	late := &command.DataExpire{Trash: d.Trash, Name: []byte("f"), Ino: uint64(f), Removed: u.now}
	u.must(u.mv(trash, "f", file.Root, "f"))
	u.must(u.discard(d, file.Root, "f"))
	u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Expire{Expire: late}}))
	u.must(u.mv(trash, "f", file.Root, "f"))
	if _, err := u.mv(file.Root, "f", trash, "f"); !errors.Is(err, dc.NotOwner) {
		t.Errorf("a rename into the trash: %v", err)
	}
}

// Commands are aimed anywhere, also into trashes. The rows stay sound, a file that is removed from the tree keeps its
// link count, and emptying the trashes deletes all that is in them and nothing else.
func TestTrashInRandomHistories(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		u := user{newWorld(), t, 0}
		d := u.rootTrash()
		names := rapid.SampledFrom([]string{"a", "b"})
		for range 50 {
			dirs, before := rapid.SampledFrom(u.live(true)), u.walk()
			dir, name := dirs.Draw(t, "dir"), names.Draw(t, "name")
			links := map[file.Ino]uint32{}
			for _, ino := range before {
				links[ino] = u.inode(ino).Nlink
			}
			d.Remover = rapid.Uint64Range(1, 2).Draw(t, "remover")
			switch rapid.IntRange(0, 9).Draw(t, "step") {
			case 0, 1:
				_, _ = u.create(dir, name, file.Dir|0o755)
			case 2, 3:
				_, _ = u.create(dir, name, file.Regular|0o644)
			case 4:
				_, _ = u.ln(rapid.SampledFrom(u.live(false)).Draw(t, "file"), dir, name)
			case 5:
				_, _ = u.setTrash(dir)
			case 6, 7:
				_, _ = u.discard(d, dir, name)
			default:
				c := &command.DataRename{
					Parent: uint64(dirs.Draw(t, "from")), Name: []byte(names.Draw(t, "old name")),
					NewParent: uint64(dir), NewName: []byte(name),
				}
				_, _ = u.try(&command.DataCommand{Discard: d, Op: &command.DataCommand_Rename{Rename: c}})
			}
			for ino, was := range links {
				if in := u.inode(ino); !isDir(in) && in.Nlink < was && (dir == file.Root || links[dir] > 0) {
					t.Fatalf("%s has lost a name", ino)
				}
			}
		}
		u.sound()
		want := u.walk()
		trashes := u.emptyTrashes()
		named := slices.Compact(slices.Sorted(maps.Values(want)))
		if got := u.walk(); !maps.Equal(got, want) || len(u.live(false)) != 1+len(named)+trashes {
			t.Fatalf("left are %v, inodes %v and %d trashes; want %v", got, u.live(false), trashes, want)
		}
	})
}

package data

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

func (u user) setReplicas(dir file.Ino, n int32) {
	c := &command.DataConfigure{Ino: uint64(dir), Settings: &command.DataSettings{Replicas: n}}
	u.must(u.try(&command.DataCommand{Op: &command.DataCommand_Configure{Configure: c}}))
}

// fileInBlock makes a file whose extents lie in one new block.
func (u user) fileInBlock(dir file.Ino, name string, extents int) file.Ino {
	ino, l := u.mk(dir, name, file.Regular|0o666), u.block(make([]byte, extents))
	c := &command.DataCommit{Ino: uint64(ino), Blocks: []*command.DataLocation{l}}
	for i := range int64(extents) {
		c.Pieces = append(c.Pieces, &command.DataPiece{Off: 2 * i, Len: 1, Block: l.Block, BlockOff: i})
	}
	u.must(u.try(&command.DataCommand{Op: &command.DataCommand_Commit{Commit: c}}))
	return ino
}

// relayoutStep takes a step for the nth queued inode, and tells whether there was one.
func (u user) relayoutStep(n int) bool {
	var queued []file.Ino
	if u.view(func(rd storage.Reader) { queued = Relayouts(rd, 0, n+1) }); len(queued) == 0 {
		return false
	}
	c := &command.DataRelayout{Ino: uint64(queued[n%len(queued)])}
	u.must(u.do(&command.DataCommand{Op: &command.DataCommand_Relayout{Relayout: c}}))
	return true
}

// firstBlock finishes all relayouts, and returns the first block of a file.
func (u user) firstBlock(ino file.Ino) (h Holding) {
	for u.relayoutStep(0) {
	}
	u.view(func(rd storage.Reader) { h, _ = Held(rd, NextStretch(rd, ino, 0).Extents[0].Block) })
	return h
}

func (u user) wantCopies(what string, ino file.Ino, want int) {
	if got := u.firstBlock(ino).Layout.Replicas(); got != want {
		u.t.Fatalf("%s: %d copies, want %d", what, got, want)
	}
}

func TestLayoutReachesLargeDirectoriesAndFiles(t *testing.T) {
	u := user{newWorld(), t, ada}
	top := u.mk(file.Root, "top", file.Dir|0o755)
	u.fill(top, 2*relayoutNames)
	large, moved := u.fileInBlock(top, "large", 2*relayoutExtents+1), u.fileInBlock(top, "moved", 1)
	before := u.inode(large)
	u.setReplicas(top, 1)
	u.relayoutStep(0)
	u.must(u.mv(top, "moved", top, "0"))
	u.wantCopies("a fragmented file", large, 1)
	u.wantCopies("a file that was renamed behind the walk", moved, 1)
	if after := u.inode(large); after.Ctime != before.Ctime || after.Version != before.Version {
		t.Errorf("the file has changed from %v to %v", before, after)
	}
	u.setReplicas(top, file.None)
	u.wantCopies("without the setting", large, file.Replicas)
	if u.sound(); u.inode(large).Layout != nil || u.inode(top).Settings != nil {
		t.Errorf("left are %v and %v", u.inode(large).Layout, u.inode(top).Settings)
	}
}

func TestLayoutOfOthersCannotBeLowered(t *testing.T) {
	u := user{newWorld(), t, ada}
	root, other := u.as(0), u.as(bob)
	top, scratch := u.mk(file.Root, "top", file.Dir|0o777), root.mk(file.Root, "scratch", file.Dir|0o777)
	root.setReplicas(scratch, 1)
	bobs := other.mk(top, "bobs", file.Dir|0o755)
	own, old, linked := u.fileInBlock(top, "own", 1), other.fileInBlock(bobs, "old", 1), u.fileInBlock(top, "ln", 1)
	other.must(other.ln(linked, file.Root, "ln"))
	u.setReplicas(top, 1)
	u.wantCopies("her own", own, 1)
	u.wantCopies("his old one", old, 3)
	u.wantCopies("his new one", other.fileInBlock(top, "new", 1), 3)
	u.wantCopies("one with another name", linked, 3)
	chown := &command.DataSetAttr{Ino: uint64(own), Uid: new(uint32(bob))}
	root.must(root.try(&command.DataCommand{Op: &command.DataCommand_SetAttr{SetAttr: chown}}))
	u.wantCopies("given to him", own, 3)
	u.must(u.mv(file.Root, "top", scratch, "top"))
	u.wantCopies("moved by her", old, 3)
	u.wantCopies("new in his directory that she has moved", other.fileInBlock(bobs, "new", 1), 3)
	u.setReplicas(top, 5)
	u.wantCopies("raised by her", old, 5)
	root.setReplicas(top, 2)
	u.wantCopies("lowered by root", old, 2)
}

func TestLayoutOfEachBlockIsTheHighestOfItsFiles(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		u, set := user{newWorld(), t, 0}, map[file.Ino]int32{}
		u.fileInBlock(file.Root, "first", 2)
		for i := range 40 {
			all, name := u.walk(), fmt.Sprint(i)
			some := rapid.SampledFrom(slices.Sorted(maps.Keys(all))).Draw(t, "path")
			dir := rapid.SampledFrom(u.live(true)).Draw(t, "dir")
			all["."] = file.Root
			switch op := rapid.IntRange(0, 5).Draw(t, "op"); {
			case op == 0:
				u.mk(dir, name, file.Dir|0o755)
			case op == 1:
				set[dir] = rapid.SampledFrom([]int32{file.None, 1, 2, 3, 5}).Draw(t, "replicas")
				u.setReplicas(dir, set[dir])
			case op == 2:
				_, _ = u.mv(all[path.Dir(some)], path.Base(some), dir, name) // not into itself
			case op == 3:
				u.relayoutStep(i)
			case op == 4 && isRegular(u.inode(all[some])):
				c := &command.DataClone{From: uint64(all[some]), To: uint64(u.fileInBlock(dir, name, 1)), Len: 9}
				u.must(u.try(&command.DataCommand{Op: &command.DataCommand_Clone{Clone: c}}))
			default:
				u.fileInBlock(dir, name, 2)
			}
		}
		got, want := map[file.BlockID]int{}, map[file.BlockID]int{}
		for _, ino := range u.walk() {
			if isDir(u.inode(ino)) {
				continue
			}
			s, _ := file.Effective(ino, func(ino file.Ino) (file.Attr, error) {
				own := file.Settings{Replicas: max(set[ino], 0)}
				return file.Attr{Parent: file.Ino(u.inode(ino).Parent), Settings: own}, nil
			})
			h, copies := u.firstBlock(ino), s.Inherit(file.Settings{Replicas: file.Replicas}).Replicas
			got[h.Block], want[h.Block] = h.Layout.Replicas(), max(want[h.Block], int(copies))
		}
		if u.sound(); !maps.Equal(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	})
}

func TestOnlyASaferCodeOutlastsAnotherUsersSetting(t *testing.T) {
	for name, stays := range map[string]bool{"4+2": false, "8+3": true} {
		owner := user{newWorld(), t, ada}
		dir := owner.mk(file.Root, "dir", file.Dir|0o777)
		set := func(coding file.Coding) {
			c := &command.DataConfigure{Ino: uint64(dir), Settings: &command.DataSettings{Coding: int64(coding)}}
			owner.must(owner.try(&command.DataCommand{Op: &command.DataCommand_Configure{Configure: c}}))
		}
		code, _ := file.ParseCode(name)
		set(file.NewCoding(code, 0))
		own, others := owner.fileInBlock(dir, "own", 1), user{owner.world, t, bob}.fileInBlock(dir, "others", 1)
		set(file.CodingOff)
		a, b := owner.firstBlock(own).Coding, owner.firstBlock(others).Coding
		if a.Asked != 0 || (b.Asked != 0) != stays {
			t.Errorf("after %s, the user's file has %+v and the other's %+v", name, a, b)
		}
	}
}

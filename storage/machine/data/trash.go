package data

import (
	"bytes"
	"math"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// IsTrash tells the directory that is shown as .dc/trash (docs/design/trash.md). Its parent has no entry for it.
func IsTrash(in *command.DataInode) bool { return in.GetTrashAgeNs() > 0 }

// Abandoned tells a trash whose directory has been deleted for good.
func Abandoned(trash *command.DataInode) bool { return trash.Parent == noParent }

// Trashes lists the trashes of a group.
func Trashes(rd storage.Reader) []file.Ino { return inosOf(rd, kindTrash, 0, math.MaxInt) }

func trashKey(ino file.Ino) []byte { return inoKey(kindTrash, ino, 0) }

// loadTrash returns nil unless ino is the trash of the directory tree.
func loadTrash(rd storage.Reader, tree, ino uint64) *command.DataInode {
	if ino == 0 {
		return nil
	}
	if trash, _ := loadInode(rd, file.Ino(ino)); IsTrash(trash) && trash.Parent == tree {
		return trash
	}
	return nil
}

// newDirLike makes a directory with the slot and permissions of another. The caller names and stores it.
func (o *operation) newDirLike(dir *command.DataInode) *command.DataInode {
	in := o.newInode(dir, &command.DataMake{Mode: file.Dir, Seq: o.trashSeq})
	o.trashSeq++
	in.Nlink, in.DefaultAcl = dirLinks, dir.DefaultAcl
	copyPermissions(in, dir)
	return in
}

func copyPermissions(to, from *command.DataInode) {
	to.Mode, to.Uid, to.Gid, to.Acl = from.Mode, from.Uid, from.Gid, from.Acl
	to.ImageUid, to.ImageGid = from.ImageUid, from.ImageGid
}

// narrowPermissions gives a trash the owner of dir, and leaves others only what both allow. Its entries may have been
// removed in order to share the rest.
func narrowPermissions(trash, dir *command.DataInode) {
	const groupAndOthers = 0o077
	both := trash.Mode & dir.Mode & groupAndOthers
	if trash.Gid != dir.Gid || len(trash.Acl)+len(dir.Acl) > 0 {
		both = 0
	}
	trash.Mode = dir.Mode&^groupAndOthers | both | trash.Mode&modeSticky
	trash.Uid, trash.Gid, trash.Acl = dir.Uid, dir.Gid, nil
}

func samePermissions(a, b *command.DataInode) bool {
	return a.Mode == b.Mode && a.Uid == b.Uid && a.Gid == b.Gid && bytes.Equal(a.Acl, b.Acl) &&
		a.ImageUid == b.ImageUid && a.ImageGid == b.ImageGid
}

// newTrash gives dir a trash. The caller sets its age and stores both.
func (o *operation) newTrash(dir *command.DataInode) *command.DataInode {
	trash := o.newDirLike(dir)
	trash.Name, dir.Trash = []byte(file.TrashName), trash.Ino
	o.tx.Set(trashKey(inoOf(trash)), nil)
	return trash
}

// updateTrash makes the trash of dir follow its permissions and setting. It comes before the command writes anything.
func (o *operation) updateTrash(dir *command.DataInode) error {
	if ino := file.Ino(dir.Trash); ino != 0 && o.draft == nil && !o.share.Free(ino) {
		return NotFree(ino)
	}
	trash, age := loadTrash(o.tx, dir.Ino, dir.Trash), dir.Settings.GetTrashNs()
	if trash == nil && age > 0 && dir.Nlink > 0 && o.holds == nil {
		trash = o.newTrash(dir)
	}
	if trash == nil {
		return nil
	}
	if age > 0 {
		trash.TrashAgeNs = age
	}
	if empty(o.tx, inoOf(trash)) {
		copyPermissions(trash, dir)
	} else if !samePermissions(trash, dir) {
		narrowPermissions(trash, dir)
	}
	o.put(trash)
	return nil
}

// withTrash adds the trash that c would update to the inodes that it names.
func (o *operation) withTrash(c *command.DataCommand, inos []uint64) []uint64 {
	if len(o.delegations) > 0 {
		if trash := updatedTrash(o.tx, c); trash != 0 {
			return append(inos, trash)
		}
	}
	return inos
}

// updatedTrash returns the trash whose directory's attributes c changes, or 0.
func updatedTrash(rd storage.Reader, c *command.DataCommand) uint64 {
	if c.GetSetAttr() == nil && c.GetSetXattr() == nil && c.GetRemoveXattr() == nil && c.GetConfigure() == nil {
		return 0
	}
	in, _ := loadInode(rd, file.Ino(anchors(c)[0]))
	return in.GetTrash()
}

// BorrowsTrash tells whether c updates a trash that is in another group than its directory, as after a split.
func BorrowsTrash(rd storage.Reader, share Share, c *command.DataCommand) bool {
	if len(share.splits()) == 0 {
		return false
	}
	trash := file.Ino(updatedTrash(rd, c))
	return trash != 0 && !share.Owns(trash)
}

// abandonTrash has the leader delete the trash of a directory that is gone for good. The caller stores dir.
func (o *operation) abandonTrash(dir *command.DataInode) {
	if trash := loadTrash(o.tx, dir.Ino, dir.Trash); trash != nil {
		trash.Parent = noParent
		o.put(trash)
	}
	dir.Trash = 0
}

// refuseTrash keeps new names out of the top of a trash, where each has a time of removal and stands for a path.
func refuseTrash(op string, dir *command.DataInode) error {
	if IsTrash(dir) {
		return dc.Errorf(dc.NotOwner, op, file.TrashName, "files enter the trash only by being removed")
	}
	return nil
}

// emptiesMirror tells that c deletes the entry of a trash for which in was made. Its mode then does not count.
func emptiesMirror(in *command.DataInode, c *command.DataCaller) bool {
	return in.TrashEntry != 0 && in.TrashEntry == c.GetTrashEntry()
}

// expire deletes an entry of a trash unless it has changed, or an abandoned trash that is empty.
func (o *operation) expire(c *command.DataExpire) (*command.DataResult, error) {
	res := &command.DataResult{}
	trash, _ := loadInode(o.tx, file.Ino(c.Trash))
	if !IsTrash(trash) {
		return res, nil
	}
	if e, ok := loadDentry(o.tx, inoOf(trash), c.Name); ok && e.Ino == c.Ino && e.Removed == c.Removed {
		in, ok := loadInode(o.tx, file.Ino(e.Ino))
		o.leaveQuotas(trash, c.Name, in)
		o.tx.Delete(dentryKey(inoOf(trash), c.Name))
		switch {
		case !ok:
		case in.Snapshots:
			trash.Nlink--
			o.rescue(in)
		case isDir(in) && !empty(o.tx, inoOf(in)):
			o.who = e.Remover // a tree that was moved here whole may hold what they could not have deleted
			o.detach(trash, in)
		default:
			o.lose(trash, c.Name, in, res)
		}
		o.touch(trash)
	}
	if Abandoned(trash) && empty(o.tx, inoOf(trash)) {
		o.tx.Delete(trashKey(inoOf(trash)))
		trash.Nlink, trash.TrashAgeNs = 0, 0
		o.orphan(trash)
	}
	o.put(trash)
	return res, nil
}

// keptXattrs returns the rows of those extended attributes of a directory that go to the trash with it.
func keptXattrs(rd storage.Reader, dir *command.DataInode) (rows []*command.DataRow) {
	if dir.XattrBytes == 0 || !empty(rd, inoOf(dir)) {
		return nil
	}
	size := 0
	for k, v := range rd.Scan(prefix(inoKey(kindXattr, inoOf(dir), 0))) {
		if size += len(k) + len(v); size > file.MaxTrashXattrBytes || len(rows) == rowsPerStep {
			break
		}
		rows = append(rows, &command.DataRow{Key: bytes.Clone(k), Value: bytes.Clone(v)})
	}
	return rows
}

// DiscardCommand converts d for a command. It returns nil for the zero value.
func DiscardCommand(d file.Discard) *command.DataDiscard {
	if d == (file.Discard{}) {
		return nil
	}
	return &command.DataDiscard{
		Tree: uint64(d.Tree), Trash: uint64(d.Trash), Remover: d.Remover, Final: d.Final, Restoring: d.Restoring,
	}
}

package data

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

func (o *operation) makeFile(c *command.DataMake) (*command.DataResult, error) {
	const op = "create"
	if err := checkFill(op, c); err != nil {
		return nil, err
	}
	if c.Nameless && o.version >= 2 {
		return o.makeNameless(c)
	}
	if err := checkName(op, c.Name); err != nil {
		return nil, err
	}
	dir, err := liveDir(o.tx, op, file.Ino(c.Parent))
	if err != nil {
		return nil, err
	}
	if err := need(op, dir, o.who, WantExec, "enter the directory"); err != nil {
		return nil, err
	}
	if d, ok := loadDentry(o.tx, inoOf(dir), c.Name); ok {
		var in *command.DataInode
		if !c.Exclusive && c.Mode&file.TypeMask == file.Regular {
			in, _ = loadInode(o.tx, file.Ino(d.Ino))
		}
		if in == nil {
			return nil, dc.Errorf(dc.Exists, op, string(c.Name), "")
		}
		res := answer(in)
		res.Existed = true
		return res, nil
	}
	if err := o.mayMake(op, dir, c); err != nil {
		return nil, err
	}
	in := o.newInode(dir, c)
	if isDir(in) {
		in.Nlink = dirLinks
		dir.Nlink++
	}
	if c.Disk {
		in.Disk = &command.DataDisk{New: true}
	}
	o.fill(in, c.Fill)
	o.enter(dir, c.Name, in)
	o.changes.created(dir, c.Name, in)
	o.touch(dir)
	o.put(dir)
	o.put(in)
	return answer(in), nil
}

// newInode makes the inode of a file in dir, which has a name yet to be entered.
func (o *operation) newInode(dir *command.DataInode, c *command.DataMake) *command.DataInode {
	slot := o.share.SlotOf(inoOf(dir))
	if c.Slot != nil {
		slot = uint16(*c.Slot)
	}
	var ino file.Ino
	switch {
	case o.holds != nil: // the node and the group must agree, and the node knows only the directory's row
		ino = file.FirstIno(cmp.Or(uint16(dir.DelegatedSlot), inoOf(dir).Slot())) | file.Ino(c.Seq)
		o.space().Inodes++
	case o.share.Serves(slot):
		ino = o.nextIno(slot)
		o.space().Inodes++
	default:
		ino = o.draft.fresh(slot)
	}
	in := &command.DataInode{
		Ino: uint64(ino), Mode: c.Mode & (file.TypeMask | modePerm), Nlink: 1,
		Uid: o.who.GetUid(), Gid: o.who.GetGid(), Rdev: c.Rdev, Target: c.Target, Size: int64(len(c.Target)),
		Atime: o.now, Mtime: o.now, Ctime: o.now, Btime: o.now, Parent: dir.Ino, Name: c.Name, Version: 1,
		Delegation: o.under, ImageUid: c.ImageUid, ImageGid: c.ImageGid,
	}
	in.Layout = layoutBelow(dir)
	inheritACL(in, dir, c)
	inherit(in, dir, o.who, o.version)
	dropImageSetID(in)
	return in
}

func (o *operation) nextIno(slot uint16) file.Ino {
	u := o.space()
	u.Seq++
	return file.FirstIno(slot) | file.Ino(u.Seq)
}

// makeNameless makes a regular file that no directory has an entry of (O_TMPFILE): an orphan, which goes when nobody has it open.
func (o *operation) makeNameless(c *command.DataMake) (*command.DataResult, error) {
	const op = "tmpfile"
	dir, err := liveDir(o.tx, op, file.Ino(c.Parent))
	if err != nil {
		return nil, err
	}
	if c.Mode&file.TypeMask != file.Regular || len(c.Name) > 0 {
		return nil, dc.Errorf(dc.Invalid, op, inoOf(dir).String(), "a file without a name is a regular one")
	}
	if err := o.mayMake(op, dir, c); err != nil {
		return nil, err
	}
	in := o.newInode(dir, c)
	in.Nlink, in.Linkable = 0, c.Linkable
	o.enterQuotas(dir, in)
	o.orphan(in)
	o.put(in)
	return answer(in), nil
}

func (o *operation) mayMake(op string, dir *command.DataInode, c *command.DataMake) error {
	if err := need(op, dir, o.who, WantWrite|WantExec, "create files in the directory"); err != nil {
		return err
	}
	if err := refuseTrash(op, dir); err != nil {
		return err
	}
	if c.Disk {
		return o.mayMakeDisk(op, dir, c)
	}
	switch c.Mode & file.TypeMask {
	case file.Regular, file.Fifo, file.Socket:
	case file.Dir:
		return o.mayAddSubdirectory(op, dir, c.Name)
	case file.Symlink:
		if len(c.Target) == 0 || len(c.Target) >= dc.MaxPathBytes {
			return dc.Errorf(dc.NameTooLong, op, string(c.Name), "a target of %d bytes, allowed are 1 to %d", len(c.Target), dc.MaxPathBytes-1)
		}
	case file.CharDev, file.BlockDev:
		if o.who.GetUid() != 0 && !c.Whiteout {
			return dc.Errorf(dc.NotOwner, op, string(c.Name), "only root makes device files")
		}
	default:
		return dc.Errorf(dc.Invalid, op, string(c.Name), "unknown file type in mode %o", c.Mode)
	}
	return nil
}

// enter writes the directory entry. The caller stores in afterwards.
func (o *operation) enter(dir *command.DataInode, name []byte, in *command.DataInode) {
	d := &command.DataDentry{Ino: in.Ino, Type: in.Mode & file.TypeMask, Quotas: o.enterQuotas(dir, in)}
	o.tx.Set(dentryKey(inoOf(dir), name), encode(d))
}

func (o *operation) link(c *command.DataLink) (*command.DataResult, error) {
	const op = "link"
	if err := checkName(op, c.Name); err != nil {
		return nil, err
	}
	dir, err := liveDir(o.tx, op, file.Ino(c.Parent))
	if err != nil {
		return nil, err
	}
	in, ok := loadInode(o.tx, file.Ino(c.Ino))
	switch {
	case !ok || in.Nlink == 0 && !in.Linkable:
		return nil, dc.Errorf(dc.NotFound, op, file.Ino(c.Ino).String(), "the file has been removed")
	case isDir(in):
		return nil, dc.Errorf(dc.NotOwner, op, string(c.Name), "directories have one name")
	case in.Disk != nil:
		return nil, dc.Errorf(dc.NotOwner, op, string(c.Name), "the image of a disk has one name; clone it instead")
	case in.Nlink >= file.MaxLinks:
		return nil, dc.Errorf(dc.TooManyLinks, op, string(c.Name), "the file has %d names, the limit", in.Nlink)
	}
	if err := need(op, dir, o.who, WantWrite|WantExec, "create files in the directory"); err != nil {
		return nil, err
	}
	if err := refuseTrash(op, dir); err != nil {
		return nil, err
	}
	if _, ok := loadDentry(o.tx, inoOf(dir), c.Name); ok {
		return nil, dc.Errorf(dc.Exists, op, string(c.Name), "")
	}
	switch in.Nlink {
	case 0: // made without a name
		in.Linkable, in.Parent, in.Name = false, dir.Ino, c.Name
		o.tx.Delete(orphanKey(inoOf(in)))
	case 1:
		o.tx.Set(linkKey(inoOf(in), file.Ino(in.Parent), in.Name), nil)
		fallthrough
	default:
		o.tx.Set(linkKey(inoOf(in), inoOf(dir), c.Name), nil)
	}
	in.Nlink++
	in.Ctime = o.now
	o.enterLayout(dir, in)
	o.enter(dir, c.Name, in)
	o.changes.created(dir, c.Name, in)
	o.touch(dir)
	o.put(dir)
	o.put(in)
	return answer(in), nil
}

func (o *operation) unlink(c *command.DataUnlink) (*command.DataResult, error) {
	op := "unlink"
	if c.Dir {
		op = "rmdir"
	}
	if c.Tree {
		op = "remove-tree"
		if err := checkName(op, c.Name); err != nil { // it does not come from the kernel
			return nil, err
		}
	}
	dir, err := liveDir(o.tx, op, file.Ino(c.Parent))
	if err != nil {
		return nil, err
	}
	if err := need(op, dir, o.who, WantExec, "enter the directory"); err != nil {
		return nil, err
	}
	if c.Within != 0 {
		if err := o.stillInTree(dir, c); err != nil {
			return nil, err
		}
	}
	in, err := named(o.tx, op, inoOf(dir), c.Name)
	if err != nil {
		return nil, err
	}
	if err := mayRemove(op, dir, in, o.who); err != nil {
		return nil, err
	}
	if err := o.fitsUnlink(op, c, in); err != nil {
		return nil, err
	}
	whole := c.Tree && isDir(in) && !empty(o.tx, inoOf(in))
	var kept *discard
	if c.Within == 0 {
		kept = o.planDiscard(dir, in, c.Name, whole, false)
	}
	o.changes.removed(dir, c.Name, in)
	o.leaveQuotas(dir, c.Name, in)
	o.tx.Delete(dentryKey(inoOf(dir), c.Name))
	res := &command.DataResult{}
	switch {
	case whole && kept != nil:
		dir.Nlink--
	case whole:
		o.detach(dir, in)
	case kept == nil || isDir(in):
		o.lose(dir, c.Name, in, res)
	}
	o.touch(dir)
	o.put(dir)
	if kept != nil {
		kept.finish()
	}
	res.Inode = Bare(in)
	return res, nil
}

// fitsUnlink checks that in is something that c removes.
func (o *operation) fitsUnlink(op string, c *command.DataUnlink, in *command.DataInode) error {
	switch {
	case in.Snapshots && (c.Tree || c.Dir):
		return keepsSnapshots(op, in)
	case c.Tree:
		left := file.ForeseenNames
		return dc.Wrap(o.mayEmpty(nil, in, &left), op, string(c.Name))
	case c.Dir && !isDir(in):
		return dc.Errorf(dc.NotDir, op, string(c.Name), "")
	case !c.Dir && isDir(in):
		return dc.Errorf(dc.IsDir, op, string(c.Name), "")
	case c.Dir && !empty(o.tx, inoOf(in)):
		return dc.Errorf(dc.NotEmpty, op, string(c.Name), "")
	}
	return nil
}

// lose takes the name from in, whose entry in dir is gone or taken over, and stores in. The caller stores dir.
func (o *operation) lose(dir *command.DataInode, name []byte, in *command.DataInode, res *command.DataResult) {
	in.Ctime = o.now
	if isDir(in) {
		in.Nlink = 0
		dir.Nlink--
	} else {
		if in.Nlink > 1 {
			o.dropLink(in, inoOf(dir), name)
		}
		in.Nlink--
	}
	if in.Nlink == 0 {
		o.orphan(in)
		res.Gone = in.Ino
	}
	o.put(in)
}

// orphan has in wait for its purge.
func (o *operation) orphan(in *command.DataInode) {
	o.abandonTrash(in)
	if len(in.Quotas) > 0 { // deleting makes room at once, not with the purge
		in.QuotaReleased = in.Allocated
	}
	o.tx.Set(orphanKey(inoOf(in)), binary.BigEndian.AppendUint64(nil, uint64(o.now)))
	o.tx.Emit(Orphaned{Ino: inoOf(in)})
}

// knowsName tells whether in counts that name among its own.
func knowsName(rd storage.Reader, in *command.DataInode, dir file.Ino, name []byte) bool {
	if isDir(in) || in.Nlink <= 1 {
		return in.Nlink > 0 && file.Ino(in.Parent) == dir && bytes.Equal(in.Name, name)
	}
	_, ok := rd.Get(linkKey(inoOf(in), dir, name))
	return ok
}

// dropLink removes the back link of one of several names; the last one left moves into the inode. It does not change the count.
func (o *operation) dropLink(in *command.DataInode, dir file.Ino, name []byte) {
	o.tx.Delete(linkKey(inoOf(in), dir, name))
	p := inoKey(kindLink, inoOf(in), 0)
	span := prefix(p)
	span.KeysOnly = true
	var first []byte
	for k := range o.tx.Scan(span) {
		first = bytes.Clone(k[len(p):])
		break
	}
	if first == nil {
		return
	}
	in.Parent, in.Name = binary.BigEndian.Uint64(first), first[8:]
	if in.Nlink == 2 {
		o.tx.Delete(linkKey(inoOf(in), file.Ino(in.Parent), in.Name))
	}
}

// moveLink notes that a name of in is now another.
func (o *operation) moveLink(in *command.DataInode, dir file.Ino, name []byte, newDir file.Ino, newName []byte) {
	if !isDir(in) && in.Nlink > 1 {
		o.tx.Delete(linkKey(inoOf(in), dir, name))
		o.tx.Set(linkKey(inoOf(in), newDir, newName), nil)
		if file.Ino(in.Parent) != dir || !bytes.Equal(in.Name, name) {
			return
		}
	}
	in.Parent, in.Name = uint64(newDir), newName
}

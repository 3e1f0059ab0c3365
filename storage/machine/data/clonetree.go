package data

import (
	"bytes"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A cloner copies inodes into a staging tree, as many as fit one command. Each copy is made in the slot of its source,
// because only the files of one slot can share blocks.
type cloner struct {
	*operation
	snapshot  uint64
	source    storage.Reader
	rows      int // that it may still copy
	sizeBytes int // likewise
}

// cloneBytes is about how much inline content, and how many bytes of attributes, one command copies.
const cloneBytes = dc.MiB

// copyEntries stops before an entry whose source is refused, so such an error is always about the first entry.
func (o *operation) copyEntries(c *command.DataCloneTree) (*command.DataResult, error) {
	// The sources are anchors and are not written, so they are read past the draft, whose scans are slow.
	x := &cloner{operation: o, snapshot: c.Snapshot, source: o.draft.Tx, rows: rowsPerStep, sizeBytes: cloneBytes}
	if c.Snapshot != 0 {
		var err error
		if x.source, err = AsOf(x.source, file.SnapshotID(c.Snapshot)); err != nil {
			return nil, err
		}
	}
	res := &command.DataResult{}
	for i, e := range c.Entries {
		from, err := x.loadSource(file.Ino(e.From))
		if i > 0 && (err != nil || x.full()) {
			break
		} else if err != nil {
			return nil, err
		}
		to, err := x.copyEntry(from, e)
		if err != nil {
			return nil, err
		}
		o.put(to)
		res.Copies, res.More = append(res.Copies, to.Ino), to.Cloning != nil
	}
	if res.More && c.Snapshot == 0 {
		return nil, dc.Errorf(dc.TooLarge, cloneOp, "", "the file needs several commands, and thus a snapshot")
	}
	return res, nil
}

func (x *cloner) full() bool { return x.rows <= 0 || x.sizeBytes <= 0 }

// loadSource loads an inode that the caller could copy with cp -a.
func (x *cloner) loadSource(ino file.Ino) (*command.DataInode, error) {
	in, ok := loadInode(x.source, ino)
	if !ok || isDir(in) && in.Nlink == 0 {
		return nil, dc.Errorf(dc.NotFound, "", ino.String(), "it has been removed")
	}
	switch kind := in.Mode & file.TypeMask; {
	case kind == file.Dir:
		return in, need("", in, x.who, WantRead|WantExec, "list the directory")
	case kind == file.Regular:
		return in, need("", in, x.who, WantRead, "read the file")
	case x.who.GetUid() != 0 && (kind == file.BlockDev || kind == file.CharDev && in.Rdev != 0):
		return nil, dc.Errorf(dc.NotOwner, "", ino.String(), "only root makes device files")
	}
	return in, nil
}

// copyEntry makes, continues or links the copy of from. The caller stores it.
func (x *cloner) copyEntry(from *command.DataInode, e *command.DataCloneEntry) (to *command.DataInode, err error) {
	if e.Copy != 0 {
		if to, err = x.loadCopy(e); err != nil {
			return nil, err
		}
		if to.Cloning != nil {
			x.copyRows(from, to, to.Cloning.Next)
			return to, nil
		}
	}
	dir, err := liveDir(x.tx, cloneOp, file.Ino(e.Dir))
	if err != nil {
		return nil, CloneEnded()
	}
	if err := x.checkUnused(dir, e.Name); err != nil {
		return nil, err
	}
	if to == nil {
		to = x.newCopy(from, dir, e.Name)
		x.copyRows(from, to, nil)
	} else {
		x.tx.Set(linkKey(inoOf(to), file.Ino(to.Parent), to.Name), nil)
		x.tx.Set(linkKey(inoOf(to), inoOf(dir), e.Name), nil)
		to.Nlink++
	}
	x.enter(dir, e.Name, to)
	dir.Version++ // its times stay those of its source
	x.put(dir)
	return to, nil
}

// loadCopy loads an earlier copy that can be continued or linked. Workers send these commands, so it trusts nothing.
func (x *cloner) loadCopy(e *command.DataCloneEntry) (*command.DataInode, error) {
	if len(x.share.splits()) == 0 && file.Ino(e.Copy).Slot() != file.Ino(e.From).Slot() {
		return nil, CloneEnded()
	}
	to, ok := loadInode(x.tx, file.Ino(e.Copy))
	if !ok || to.Nlink == 0 || to.Parent != e.CopyDir || to.Parent == noParent {
		return nil, CloneEnded()
	}
	fits := !isDir(to) && to.Nlink < file.MaxLinks && to.Disk == nil
	if at := to.Cloning; at != nil {
		fits = at.Snapshot == x.snapshot && inoIn(at.Next) == file.Ino(e.From) && to.Version == 1
		if fits && !x.share.Owns(inoOf(to)) { // only its own group can count the blocks of its extents
			return nil, dc.Errorf(dc.Stale, cloneOp, "", "the file has just moved to another group; run it again")
		}
	}
	if !fits {
		return nil, CloneEnded()
	}
	return to, nil
}

// newCopy copies what cp -a would of the inode's own row. Settings, snapshots and the trash are not among that.
func (x *cloner) newCopy(from, dir *command.DataInode, name []byte) *command.DataInode {
	to := x.newInode(dir, &command.DataMake{
		Name: name, Mode: from.Mode, Rdev: from.Rdev, Target: from.Target,
		Slot: new(uint32(x.share.SlotOf(inoOf(from)))),
	})
	to.Mode, to.Uid, to.Gid, to.Acl, to.DefaultAcl = from.Mode, from.Uid, from.Gid, from.Acl, from.DefaultAcl
	to.ImageUid, to.ImageGid = from.ImageUid, from.ImageGid
	to.Disk = DiskOfCopy(from)
	to.Size, to.Atime, to.Mtime = from.Size, from.Atime, from.Mtime
	if x.who.GetUid() != 0 {
		giveTo(to, x.who)
	}
	if isDir(to) {
		to.Nlink = dirLinks
		dir.Nlink++
	}
	x.setInline(to, from.InlineOff, from.Inline)
	x.sizeBytes -= len(from.Inline) + len(from.Target) + len(from.Acl) + len(from.DefaultAcl)
	return to
}

// giveTo makes a user the owner of a copy. No program gets to run as somebody new, and a new group gets no more than
// everybody has.
func giveTo(in *command.DataInode, who *command.DataCaller) {
	keepsGroup := inGroup(who, in.Gid)
	if !keepsGroup || in.Uid != who.Uid && !isDir(in) {
		in.Mode &^= modeSetUID | modeSetGID
	}
	if in.Uid = who.Uid; !keepsGroup {
		in.Gid = who.Gid
		in.Mode &^= 0o070 &^ (in.Mode << 3)
		chmodACL(in)
	}
}

// copyRows copies extents and then extended attributes, from a key on. It leaves a cursor if some do not fit.
func (x *cloner) copyRows(from, to *command.DataInode, next []byte) {
	to.Cloning = nil
	for _, kind := range []byte{kindExtent, kindXattr} {
		span := prefix(inoKey(kind, inoOf(from), 0))
		none := kind == kindExtent && from.Extents == 0 || kind == kindXattr && from.XattrBytes == 0
		if none || bytes.Compare(next, span.End) >= 0 {
			continue
		}
		span.Start = []byte(max(string(span.Start), string(next)))
		for k, v := range x.source.Scan(span) {
			if x.full() {
				to.Cloning = &command.DataCloneCursor{Snapshot: x.snapshot, Next: bytes.Clone(k)}
				return
			}
			if x.rows, x.sizeBytes = x.rows-1, x.sizeBytes-len(v); kind == kindExtent {
				x.setExtent(to, loadExtent(k, v))
			} else {
				x.copyXattr(to, k[prefixBytes+8:], v)
			}
		}
	}
}

// copyXattr leaves out what only root may set, such as capabilities.
func (x *cloner) copyXattr(to *command.DataInode, name, value []byte) {
	if x.who.GetUid() != 0 && !bytes.HasPrefix(name, []byte("user.")) {
		return
	}
	x.tx.Set(xattrKey(inoOf(to), name), bytes.Clone(value))
	to.XattrBytes += uint32(len(name) + 1)
	to.Capability = to.Capability || string(name) == xattrCapability
}

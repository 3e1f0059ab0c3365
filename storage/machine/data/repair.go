package data

import (
	"bytes"
	"slices"
	"strconv"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// repair mends what a check has found. Files are in use meanwhile, so it goes by the rows as they are now, and leaves alone what is right by now. It never deletes
// an inode that has a name or counts one (docs/design/files.md#metadata-repair).
func (o *operation) repair(c *command.DataRepair) (*command.DataResult, error) {
	u := o.space()
	u.Seq = max(u.Seq, lastSeq(o.tx)) // first, or a new lost+found could take the number of a file
	res := &command.DataResult{Mended: true}
	switch {
	case c.Quota != nil:
		res.Mended = o.mendQuota(c.Ino, c.Quota)
	case c.Was != nil:
		if res.Mended = u.Inodes == c.Was.Inodes && u.Bytes == c.Was.Bytes; res.Mended {
			u.Inodes, u.Bytes = c.Is.GetInodes(), c.Is.GetBytes()
		}
	case len(c.Name) > 0:
		o.mendEntry(link{file.Ino(c.Ino), c.Name})
	default:
		res.Mended = o.mendInode(c)
	}
	return res, nil
}

// mendEntry makes an inode agree with an entry that names it, or else removes the entry. The link counts of directories are left to mendInode.
func (o *operation) mendEntry(l link) {
	d, ok := loadDentry(o.tx, l.dir, l.name)
	if !ok || len(checkEntry(o.tx, o.share, l, d)) == 0 {
		return
	}
	dir, hasDir := o.revived(l.dir)
	hasDir = hasDir && isDir(dir)
	in, ok := o.revived(file.Ino(d.Ino))
	if !hasDir || !ok || isDir(in) && hasOtherPlace(o.tx, in, l) {
		o.tx.Delete(dentryKey(l.dir, l.name))
	} else {
		d.Type = in.Mode & file.TypeMask
		o.tx.Set(dentryKey(l.dir, l.name), encode(d))
		o.own(in, l)
	}
	if hasDir {
		dir, _ = loadInode(o.tx, l.dir) // it may be in
		o.touch(dir)
		o.put(dir)
	}
}

// revived loads an inode. One that is lost or removed and has entries becomes a directory again, so that they keep their names; whose a lost one was nobody knows.
func (o *operation) revived(ino file.Ino) (*command.DataInode, bool) {
	in, ok := loadInode(o.tx, ino)
	if ok && (in.Nlink > 0 || !isDir(in)) || empty(o.tx, ino) {
		return in, ok
	}
	if !ok {
		in = &command.DataInode{Ino: uint64(ino), Mode: file.Dir | 0o700, Atime: o.now, Mtime: o.now, Ctime: o.now, Btime: o.now, Version: 1}
	}
	in.Nlink = dirLinks
	o.put(in)
	return in, true
}

// hasOtherPlace tells whether l would be a second name of dir.
func hasOtherPlace(rd storage.Reader, dir *command.DataInode, l link) bool {
	return needsNoName(rd, inoOf(dir)) || !linkOf(dir).equal(l) && linkOf(dir).names(rd, dir)
}

// own has in count l among its names, and stores it. If it was an orphan its purge will leave it.
func (o *operation) own(in *command.DataInode, l link) {
	if isDir(in) {
		in.Parent, in.Name, in.Nlink = uint64(l.dir), l.name, max(in.Nlink, dirLinks)
	} else {
		o.relink(in, l)
	}
	o.put(in)
}

// relink has a file that is no directory count the names that it knows of, and more, as far as there are such entries.
func (o *operation) relink(in *command.DataInode, more ...link) {
	rows := backLinks(o.tx, inoOf(in))
	others := append([]link{linkOf(in)}, more...)
	var good []link
	for _, l := range rows {
		if l.names(o.tx, in) {
			good = append(good, l)
		} else {
			o.tx.Delete(linkKey(inoOf(in), l.dir, l.name))
		}
	}
	for _, l := range others {
		if l.names(o.tx, in) && !slices.ContainsFunc(good, l.equal) {
			good = append(good, l)
			o.tx.Set(linkKey(inoOf(in), l.dir, l.name), nil)
		}
	}
	if len(good) == 1 {
		o.tx.Delete(linkKey(inoOf(in), good[0].dir, good[0].name))
	}
	if in.Nlink = uint32(len(good)); in.Nlink > 0 {
		in.Parent, in.Name, in.Linkable = uint64(good[0].dir), good[0].name, false
	}
}

// mendInode puts right the link count of an inode, and gives it a name if it counts one and has none. It tells whether that is done.
func (o *operation) mendInode(c *command.DataRepair) bool {
	in, ok := loadInode(o.tx, file.Ino(c.Ino))
	switch {
	case !ok:
	case in.Nlink == 0:
		if !linkOf(in).names(o.tx, in) && empty(o.tx, inoOf(in)) { // else it is for mendEntry
			o.orphan(in)
			return true
		}
		return false
	case isDir(in):
		return o.mendDir(in, c)
	default:
		if o.relink(in); in.Nlink == 0 {
			in.Nlink = 1
			o.rescue(in)
		}
		o.put(in)
	}
	return true
}

func (o *operation) mendDir(dir *command.DataInode, c *command.DataRepair) bool {
	counted := dir.Version == c.DirVersion // the check has counted, for a command could not: there may be millions
	if counted {
		dir.Nlink = dirLinks + c.Subdirectories
		o.put(dir)
	}
	switch l := linkOf(dir); {
	case inoOf(dir) == file.Root:
		dir.Parent = dir.Ino
		o.put(dir)
	case needsNoName(o.tx, inoOf(dir)):
	case !l.names(o.tx, dir):
		o.rescue(dir)
	case inLoop(o.tx, dir):
		parent, _ := loadInode(o.tx, l.dir)
		o.tx.Delete(dentryKey(l.dir, l.name))
		parent.Nlink = max(parent.Nlink-1, dirLinks)
		o.touch(parent)
		o.put(parent)
		dir, _ = loadInode(o.tx, inoOf(dir)) // it may be its own parent
		o.rescue(dir)
	}
	return counted
}

// rescue enters in, which has no name, in lost+found.
func (o *operation) rescue(in *command.DataInode) {
	name := bytes.Clone(in.Name)
	if checkName("", name) != nil {
		name = strconv.AppendUint(nil, in.Ino, 10)
	}
	o.adopt(o.lostAndFound(), name, in)
}

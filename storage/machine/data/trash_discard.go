package data

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage/command"
)

// maxOpenEntries is how many removers a directory remembers. One that is forgotten goes on in a new entry.
const maxOpenEntries = 32

// A discard moves a name to the trash. Planning it reads every inode that it will need and writes nothing, as a [Copy]
// requires. Finishing it follows the rest of the command and loads the inodes again, since some may have two roles.
//
// The name keeps its path below the tree. The directories on that path are stood in for by mirrors: new directories
// with the same permissions. The first name of the path is an entry of the trash.
type discard struct {
	*operation
	tree, trash uint64 // trash is 0 if it has yet to be made
	leastAge    int64  // of a trash that the tree has not asked for

	dirs    []*command.DataInode // to be mirrored, from the top down
	mirrors []uint64             // of the first of those, as far as they exist
	leaf    file.Ino             // what moves; 0 if the last of dirs is removed instead
	from    link

	entry     []byte // the name of a new entry
	displaced []byte // the new name of the entry that has that name now
}

// planDiscard returns nil if in, which is called name in dir, is to lose that name for good. If whole is false, a
// directory is removed and leaves a mirror, so that nothing more can be created in it. keepNames is Discard.Restoring.
func (o *operation) planDiscard(dir, in *command.DataInode, name []byte, whole, keepNames bool) *discard {
	own := loadTrash(o.tx, in.Ino, in.Trash)
	if o.discard.GetFinal() || o.discard == nil && own == nil || IsTrash(dir) {
		return nil
	}
	d := &discard{operation: o, from: link{inoOf(dir), name}}
	if !d.findTrash() {
		// A tree must not take its own trash with it: both go to the trash of its parent.
		age := in.Settings.GetTrashNs()
		if own == nil || age < 0 || empty(o.tx, inoOf(own)) && (age == 0 || empty(o.tx, inoOf(in))) {
			return nil
		}
		d.tree, d.trash, d.dirs = dir.Ino, loadTrash(o.tx, dir.Ino, dir.Trash).GetIno(), nil
		if dir.Settings.GetTrashNs() <= 0 {
			d.leastAge = own.TrashAgeNs
		}
	}
	if isDir(in) && !whole {
		d.dirs = append(d.dirs, d.inode(in.Ino))
	} else {
		d.leaf = inoOf(in)
	}
	if d.findMirrors(); len(d.mirrors) == 0 && !d.nameEntry(keepNames) {
		return nil
	}
	if d.leaf == 0 {
		in.Trash = 0 // the mirror takes it over
	}
	return d
}

// planReplace is planDiscard for the name that a rename replaces. An empty directory is not worth keeping.
func (o *operation) planReplace(m *move) (*discard, error) {
	switch {
	case m.victim == nil:
		return nil, nil
	case !isDir(m.victim):
		return o.planDiscard(m.newDir, m.victim, m.newName, false, o.discard.GetRestoring() || IsTrash(m.dir)), nil
	}
	if own := loadTrash(o.tx, m.victim.Ino, m.victim.Trash); own != nil && !empty(o.tx, inoOf(own)) {
		return nil, dc.Errorf(dc.NotEmpty, "rename", string(m.newName), "there are files in its %s", file.TrashName)
	}
	return nil, nil
}

func (d *discard) inode(ino uint64) *command.DataInode {
	in, _ := loadInode(d.tx, file.Ino(ino))
	return in
}

// findTrash climbs to the tree that the caller has found, which need not be borrowed or delegated itself. It meets
// another if the directory has been moved meanwhile.
func (d *discard) findTrash() bool {
	if d.tree, d.trash = d.discard.GetTree(), d.discard.GetTrash(); d.trash == 0 {
		return false
	}
	for ino := uint64(d.from.dir); ino != d.tree; {
		dir := d.inode(ino)
		if dir.GetSettings().GetTrashNs() > 0 {
			d.tree, d.trash = dir.Ino, dir.Trash
			break
		}
		if dir.GetParent() == noParent || inoOf(dir) == file.Root || IsTrash(dir) || len(d.dirs) == file.MaxTrashDepth {
			return false
		}
		d.dirs, ino = append(d.dirs, dir), dir.Parent
	}
	slices.Reverse(d.dirs)
	return true
}

// name returns the ith name of the path.
func (d *discard) name(i int) []byte {
	if i < len(d.dirs) {
		return d.dirs[i].Name
	}
	return d.from.name
}

// findMirrors follows the path through the remover's open entry. It finds none if anything there is in the way, or if a
// directory has other permissions than its mirror by now.
func (d *discard) findMirrors() {
	for i := range len(d.dirs) + 1 {
		d.wantedNames = append(d.wantedNames, d.name(i))
	}
	if len(d.dirs) == 0 {
		return
	}
	open := slices.IndexFunc(d.dirs[0].OpenEntries, func(e *command.DataOpenEntry) bool {
		return e.Remover == d.discard.GetRemover() && d.now < e.Until && bytes.Equal(e.Name, d.name(0))
	})
	if open < 0 {
		return
	}
	var found []uint64
	entry := d.dirs[0].OpenEntries[open].Ino
	parent, ino := d.trash, entry
	for i, dir := range d.dirs {
		m := d.inode(ino)
		if m.GetNlink() == 0 || m.Parent != parent || m.TrashEntry != entry || m.Btime != dir.Btime ||
			!samePermissions(m, dir) || m.Settings != nil || m.Trash != 0 || m.XattrBytes > 0 {
			return
		}
		found = append(found, ino)
		next, taken := loadDentry(d.tx, inoOf(m), d.name(i+1))
		if !taken || d.leaf == 0 && i == len(d.dirs)-1 {
			d.mirrors = found
			return
		}
		parent, ino = ino, next.Ino
	}
}

// nameEntry chooses the name of a new entry. The newest has the plain name, unless that looks as if it had a date.
func (d *discard) nameEntry(keepNames bool) (ok bool) {
	if d.trash != 0 && loadTrash(d.tx, d.tree, d.trash) == nil {
		return false
	}
	d.entry = d.name(0)
	if _, dated := file.UndatedName(string(d.entry)); dated || keepNames {
		d.entry = d.freeName(d.now)
	} else if old := d.entryNamed(d.entry); old != nil && d.inode(old.Ino) != nil {
		d.displaced = d.freeName(old.Removed)
	}
	return true
}

func (d *discard) entryNamed(name []byte) (e *command.DataDentry) {
	if d.trash != 0 {
		e, _ = loadDentry(d.tx, file.Ino(d.trash), name)
	}
	return e
}

func (d *discard) freeName(removed int64) []byte {
	for ; ; removed += int64(time.Microsecond) {
		if name := []byte(file.DatedName(string(d.name(0)), removed)); d.entryNamed(name) == nil {
			return name
		}
	}
}

// finish does what was planned. The name's old entry is gone, and its directory has been stored.
func (d *discard) finish() {
	var at *command.DataInode
	if len(d.mirrors) > 0 {
		at = d.inode(d.mirrors[len(d.mirrors)-1])
	} else {
		at = d.prepareTrash()
	}
	for _, dir := range d.dirs[len(d.mirrors):] {
		m := d.newDirLike(dir)
		m.Atime, m.Mtime, m.Btime, m.TrashEntry = dir.Atime, dir.Mtime, dir.Btime, cmp.Or(at.TrashEntry, m.Ino)
		m.Parent, m.Name = at.Ino, d.add(at, dir.Name, m)
		if IsTrash(at) {
			d.openEntry(at, m)
		}
		at = m
	}
	if d.leaf == 0 {
		d.completeMirror(at, d.dirs[len(d.dirs)-1])
		return
	}
	in := d.inode(uint64(d.leaf))
	if hasSeveralNames(in) { // paths and settings are found through the name in the inode, so make that another one
		d.dropLink(in, d.from.dir, d.from.name)
		d.tx.Set(linkKey(inoOf(in), file.Ino(in.Parent), in.Name), nil)
	}
	d.moveLink(in, d.from.dir, d.from.name, inoOf(at), d.add(at, d.from.name, in))
	in.Ctime = d.now
	d.put(in)
}

// prepareTrash returns the trash, in which the new entry's name is free. The caller stores it.
func (d *discard) prepareTrash() (trash *command.DataInode) {
	if d.trash != 0 {
		trash = d.inode(d.trash)
	} else {
		tree := d.inode(d.tree)
		trash = d.newTrash(tree)
		trash.TrashAgeNs = tree.Settings.GetTrashNs()
		d.put(tree)
	}
	if d.leastAge > trash.TrashAgeNs || d.leastAge > 0 && empty(d.tx, inoOf(trash)) {
		trash.TrashAgeNs = d.leastAge
	}
	if d.displaced != nil {
		e := d.entryNamed(d.entry)
		old := d.inode(e.Ino)
		d.tx.Set(dentryKey(inoOf(trash), d.displaced), encode(e))
		d.moveLink(old, inoOf(trash), d.entry, inoOf(trash), d.displaced)
		d.put(old)
	}
	return trash
}

// add enters in into the trash or a mirror, stores that, and returns the name that it has used.
func (d *discard) add(dir *command.DataInode, name []byte, in *command.DataInode) []byte {
	e := &command.DataDentry{Ino: in.Ino, Type: in.Mode & file.TypeMask, Quotas: d.enterQuotas(dir, in)}
	if IsTrash(dir) {
		name, e.Removed, dir.Mtime = d.entry, d.now, d.now // a mirror keeps the mtime of its directory
		e.Remover = &command.DataCaller{Uid: d.who.GetUid(), Gid: d.who.GetGid(), Groups: d.who.GetGroups()}
		if len(d.dirs) > 0 {
			e.Remover.TrashEntry = in.Ino
		}
	}
	if isDir(in) {
		dir.Nlink++
	}
	d.tx.Set(dentryKey(inoOf(dir), name), encode(e))
	dir.Ctime = d.now
	dir.Version++
	d.put(dir)
	return name
}

// openEntry notes in the first directory of the path where the remover's next names go.
func (d *discard) openEntry(trash, entry *command.DataInode) {
	top, remover := d.inode(d.dirs[0].Ino), d.discard.GetRemover()
	open := slices.DeleteFunc(top.OpenEntries, func(e *command.DataOpenEntry) bool {
		return e.Remover == remover || d.now >= e.Until
	})
	top.OpenEntries = append(open[max(0, len(open)+1-maxOpenEntries):], &command.DataOpenEntry{
		Remover: remover, Ino: entry.Ino, Name: top.Name,
		Until: d.now + int64(file.TrashWindow(time.Duration(trash.TrashAgeNs))),
	})
	d.put(top)
}

// completeMirror gives the mirror of a removed directory the rest of what that had, and stores it.
func (d *discard) completeMirror(m, dir *command.DataInode) {
	for _, row := range keptXattrs(d.tx, dir) {
		name := row.Key[prefixBytes+8:]
		d.tx.Set(xattrKey(inoOf(m), name), row.Value)
		m.XattrBytes += uint32(len(name) + 1)
	}
	quotas, unscheduled := QuotasOf(m), &command.DataSettings{SnapshotEveryNs: file.None, SnapshotKeep: file.None}
	m.Settings, m.Layout, m.Ctime = changedSettings(dir.Settings, unscheduled), dir.Layout, d.now
	m.QuotaBytesLocked, m.QuotaFilesLocked = dir.QuotaBytesLocked, dir.QuotaFilesLocked
	d.configureQuota(m, nil, quotas)
	if own := loadTrash(d.tx, dir.Ino, dir.Trash); own != nil {
		own.Parent, m.Trash = m.Ino, own.Ino
		d.put(own)
	}
	d.put(m)
}

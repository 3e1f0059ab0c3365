package data

import (
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// lineagePage is how many directories one call of [Lineage] reads.
const lineagePage = 64

// Watched makes a machine that emits [Changes] while watched returns true. Its state and results are those of [New].
func Watched(watched func() bool) storage.Machine { return watchedMachine{watched} }

type watchedMachine struct{ watched func() bool }

func (m watchedMachine) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	if !m.watched() {
		return applyCommand(tx, body, nil)
	}
	r := &changeRecorder{rd: tx}
	res, err := applyCommand(tx, body, r)
	if err == nil && len(r.all) > 0 {
		tx.Emit(r.all)
	}
	return res, err
}

// Changes is what one command did to names, content and attributes, in order (docs/design/watch.md).
type Changes []Change

// A Change concerns one name of an inode.
type Change struct {
	Op   file.ChangeOp
	Ino  file.Ino
	Type uint32
	At   ChangePath
	From ChangePath // of a rename or an exchange; zero if the inode had no name

	Other     file.Ino // the inode that had the name At before a rename or an exchange, or 0
	OtherType uint32
}

// A ChangePath is a name with the directories above it, nearest first.
type ChangePath struct {
	Name string
	Dirs []PathDir
	// Above is the next directory, which has yet to be read. It is 0 once Dirs ends with the root, a trash, or the top
	// of a tree that has no name.
	Above file.Ino
}

// A PathDir is a directory as it was at the time of a change.
type PathDir struct {
	Ino            file.Ino
	Name           string
	Mode, UID, GID uint32
	ACL            []byte
}

// Lists tells whether who may list and search the directory. With plain, modes hold for user 0 too.
func (d *PathDir) Lists(who *command.DataCaller, plain bool) bool {
	if who.GetUid() == 0 && !plain {
		return true
	}
	return modesAllow(&command.DataInode{Mode: d.Mode, Uid: d.UID, Gid: d.GID, Acl: d.ACL}, who, WantRead|WantExec)
}

// Extend adds the [Lineage] of p.Above.
func (p *ChangePath) Extend(dirs []*command.DataInode) {
	for _, in := range dirs {
		p.Dirs = append(p.Dirs, PathDir{inoOf(in), string(in.Name), in.Mode, in.Uid, in.Gid, in.Acl})
		p.Above = watchedParent(in)
	}
}

// Lineage returns dir and some directories above it, as far as the group has them. Unlike [Ancestors] it ends at a
// trash and at the top of a tree that is being removed.
func Lineage(rd storage.Reader, dir file.Ino) (all []*command.DataInode) {
	for share := LoadShare(rd); dir != 0 && len(all) < lineagePage && share.Owns(dir); {
		in, ok := loadInode(rd, dir)
		if !ok {
			break
		}
		all, dir = append(all, in), watchedParent(in)
	}
	return all
}

// watchedParent returns the next directory whose watchers see what happens in dir, or 0.
func watchedParent(dir *command.DataInode) file.Ino {
	if inoOf(dir) == file.Root || IsTrash(dir) {
		return 0
	}
	return file.Ino(dir.Parent)
}

// A changeRecorder collects the changes of one command. If it is nil it does nothing.
type changeRecorder struct {
	// rd is never a draft. That would refuse the command for a directory that it lacks, on this replica alone.
	rd  storage.Reader
	all Changes
}

func (r *changeRecorder) path(dir *command.DataInode, name []byte) ChangePath {
	p := ChangePath{Name: string(name)}
	p.Extend([]*command.DataInode{dir})
	p.Extend(Lineage(r.rd, p.Above))
	return p
}

func (r *changeRecorder) add(op file.ChangeOp, in *command.DataInode, at ChangePath) *Change {
	r.all = append(r.all, Change{Op: op, Ino: inoOf(in), Type: in.Mode & file.TypeMask, At: at})
	return &r.all[len(r.all)-1]
}

func (r *changeRecorder) created(dir *command.DataInode, name []byte, in *command.DataInode) {
	if r != nil {
		r.add(file.ChangeCreate, in, r.path(dir, name))
	}
}

func (r *changeRecorder) removed(dir *command.DataInode, name []byte, in *command.DataInode) {
	if r != nil {
		r.add(file.ChangeRemove, in, r.path(dir, name))
	}
}

// ended records that the top of a tree, which had no name any more, has been deleted.
func (r *changeRecorder) ended(top *command.DataInode) {
	if r != nil {
		r.add(file.ChangeRemove, top, ChangePath{})
	}
}

// adopted records that an existing tree or file, which had no name, has got one.
func (r *changeRecorder) adopted(dir *command.DataInode, name []byte, in *command.DataInode) {
	if r != nil {
		r.add(file.ChangeRename, in, r.path(dir, name))
	}
}

func (r *changeRecorder) renamed(op file.ChangeOp, m *move) {
	if r == nil {
		return
	}
	c := r.add(op, m.in, r.path(m.newDir, m.newName))
	c.From, c.Other, c.OtherType = r.path(m.dir, m.name), file.Ino(m.victim.GetIno()), m.victim.GetMode()&file.TypeMask
}

// modified records a change of content or attributes under each name of the inode.
func (r *changeRecorder) modified(op file.ChangeOp, in *command.DataInode) {
	if r == nil || in.Nlink == 0 {
		return
	}
	links := []Link{{watchedParent(in), string(in.Name)}}
	if !isDir(in) {
		links = Links(r.rd, in, file.MaxLinksChecked)
	}
	for _, l := range links {
		p := ChangePath{Name: l.Name, Above: l.Dir}
		p.Extend(Lineage(r.rd, l.Dir))
		r.add(op, in, p)
	}
	if !isDir(in) && in.Nlink > file.MaxLinksChecked {
		r.add(file.ChangeDropped, in, ChangePath{})
	}
}

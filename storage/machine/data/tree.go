package data

import (
	"bytes"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// noParent is the parent of the top of a tree that is being removed.
const noParent = 0

// mayEmpty refuses at once what the steps would be refused later, as far as left names reach. It is a courtesy: no command can look at a tree of any size.
// The error has only the name that is refused, which for dir is name: it is stored with the answer, and a path may be of any length.
func (o *operation) mayEmpty(name []byte, dir *command.DataInode, left *int) error {
	if o.who.GetUid() == 0 || !isDir(dir) || *left == 0 || !o.share.Owns(inoOf(dir)) {
		return nil
	}
	entries, err := List(o.tx, inoOf(dir), nil, *left)
	if err != nil || len(entries) == 0 {
		return err
	}
	*left -= len(entries)
	if err := need("", dir, o.who, WantRead|WantExec, "list the directory"); err != nil {
		return dc.Wrap(err, "", string(name))
	}
	for _, e := range entries {
		if e.Inode.Mode == 0 { // of another group
			continue
		}
		if err := mayRemove("", dir, e.Inode, o.who); err != nil {
			return dc.Wrap(err, "", string(e.Name))
		}
		if err := o.mayEmpty(e.Name, e.Inode, left); err != nil {
			return err
		}
	}
	return nil
}

// detach queues the removal of top, whose entry in dir is gone. The caller stores dir.
func (o *operation) detach(dir, top *command.DataInode) {
	dir.Nlink--
	top.Parent, top.Ctime = noParent, o.now
	o.put(top)
	o.tx.Set(removalKey(inoOf(top)), encode(&command.DataRemoval{Caller: o.who, Parent: dir.Ino, At: top.Ino}))
	o.tx.Emit(Orphaned{Ino: inoOf(top)})
}

// A pruner walks a detached tree depth first, as the one who asked for its removal.
type pruner struct {
	*operation
	row *command.DataRemoval
	top file.Ino
	dir *command.DataInode // where it is

	part    bool              // top has a name in a tree that another group removes, and is only to be emptied
	refused *command.DataName // an entry that leads to another group and has to stay
}

// prune takes the next file.PruneNames steps of a removal.
func (o *operation) prune(c *command.DataPrune) (*command.DataResult, error) {
	p := &pruner{operation: o, top: file.Ino(c.Top), row: &command.DataRemoval{}, part: c.Part != nil, refused: c.Refused}
	if p.part {
		return p.emptyPart(c.Part, c.Within), nil
	}
	b, ok := o.tx.Get(removalKey(p.top))
	if !ok {
		return &command.DataResult{}, nil
	}
	decode("removal", b, p.row)
	if p.row.HeldUntilMs > 0 && p.row.HeldUntilMs > o.tx.Clock() { // a clone has renewed it meanwhile
		return &command.DataResult{}, nil
	}
	o.who, p.row.HeldUntilMs = p.row.Caller, 0
	res := p.step()
	if res.More {
		o.tx.Set(removalKey(p.top), encode(p.row))
	} else {
		o.tx.Delete(removalKey(p.top))
	}
	return res, nil
}

// emptyPart goes on from where the caller says, unless the directory has left the place where it was met, or that has left the tree.
func (p *pruner) emptyPart(from *command.DataRemoval, within uint64) *command.DataResult {
	if top, err := liveDir(p.tx, "", p.top); err != nil || top.Parent != from.Parent || topOf(p.tx, top).Ino != within {
		return &command.DataResult{}
	}
	p.row, p.who = proto.CloneOf(from), from.Caller
	return p.step()
}

// stillInTree refuses the step of a removal that takes a name of another group's inode, if things are not as they were when the name was met: dc.NotFound; or
// if the inode does not know of the name, so that it may be the only copy of what has a name elsewhere: dc.Corrupt.
func (o *operation) stillInTree(dir *command.DataInode, c *command.DataUnlink) error {
	if d, ok := loadDentry(o.tx, inoOf(dir), c.Name); !ok || d.Ino != c.Ino || topOf(o.tx, dir).Ino != c.Within {
		return dc.Errorf(dc.NotFound, "remove-tree", string(c.Name), "it has left the tree")
	}
	in, ok := loadInode(o.tx, file.Ino(c.Ino))
	if !ok || (isDir(in) || in.Nlink <= 1) && !knowsName(o.tx, in, inoOf(dir), c.Name) { // of many names not all are lent
		return dc.Errorf(dc.Corrupt, "remove-tree", string(c.Name), "inode %d does not know of this name", c.Ino)
	}
	return nil
}

func (p *pruner) step() *command.DataResult {
	res := p.walk()
	if res.More {
		p.row.At = p.dir.Ino
	}
	if res.More && p.part || res.Beyond != nil {
		res.Removal = p.row
	}
	slices.Sort(p.touched)
	p.touched = slices.Compact(p.touched) // a directory was stored for each of its names
	return res
}

func (p *pruner) walk() *command.DataResult {
	if !p.resume() {
		return &command.DataResult{}
	}
	for range file.PruneNames {
		e := p.next()
		switch {
		case e != nil && p.share.Owns(file.Ino(e.Ino)):
			p.visit(e.Name, file.Ino(e.Ino))
		case e != nil && proto.Equal(e, p.refused):
			p.row.After, p.row.Refused = e.Name, true
		case e != nil:
			return &command.DataResult{More: true, Beyond: e}
		case inoOf(p.dir) != p.top:
			p.leave()
		case p.part && (p.row.Refused || empty(p.tx, p.top)):
			return &command.DataResult{}
		case empty(p.tx, p.top) && !p.dir.Snapshots:
			p.changes.ended(p.dir)
			p.dir.Nlink = 0
			p.orphan(p.dir)
			p.put(p.dir)
			return &command.DataResult{}
		case p.row.Refused || p.dir.Snapshots && !p.part:
			p.putBack()
			return answer(p.dir)
		default: // names were made behind the walk, by processes that are in the tree
			p.row.After = nil
		}
	}
	return &command.DataResult{More: true}
}

// resume finds the directory where the last step ended. Those who are in the tree may have moved it out, or to where the caller cannot go: then the walk
// begins anew. It is false if there is nothing to walk.
func (p *pruner) resume() (ok bool) {
	at := file.Ino(p.row.At)
	if !p.share.Owns(at) { // its slot has moved
		at, p.row.After = p.top, nil
	}
	if p.dir, ok = loadInode(p.tx, at); ok && p.dir.Nlink > 0 {
		for up := range climb(p.tx, p.dir) {
			if up != p.dir && !may(up, p.who, WantRead|WantExec) {
				break
			}
			if inoOf(up) == p.top {
				return true
			}
			if !p.share.Owns(file.Ino(up.Parent)) {
				break
			}
		}
	}
	p.row.After = nil
	p.dir, ok = loadInode(p.tx, p.top)
	return ok
}

// next gives the entry after the last that was dealt with, if there is one and the caller may see it.
func (p *pruner) next() *command.DataName {
	all := inoKey(kindDentry, inoOf(p.dir), 0)
	for k, v := range p.tx.Scan(after(all, dentryKey(inoOf(p.dir), p.row.After))) {
		if !may(p.dir, p.who, WantRead|WantExec) {
			p.row.Refused = true
			break
		}
		var d command.DataDentry
		decode("directory entry", v, &d)
		return &command.DataName{Dir: p.dir.Ino, Name: bytes.Clone(k[len(all):]), Ino: d.Ino, Type: d.Type}
	}
	return nil
}

// visit removes a file or enters a directory.
func (p *pruner) visit(name []byte, ino file.Ino) {
	p.row.After = name
	in, ok := loadInode(p.tx, ino)
	switch {
	case !ok || !knowsName(p.tx, in, inoOf(p.dir), name): // damage: the way back up would lead out of the tree
		p.row.Refused = true
	case isDir(in):
		p.dir, p.row.After = in, nil
	default:
		p.remove(name, in)
	}
}

// leave goes up from a directory that has been walked, and removes it if it is empty.
func (p *pruner) leave() {
	done := p.dir
	p.dir, _ = loadInode(p.tx, file.Ino(done.Parent)) // resume or visit has seen it
	p.row.After = done.Name
	if empty(p.tx, inoOf(done)) {
		p.remove(done.Name, done)
	}
}

func (p *pruner) remove(name []byte, in *command.DataInode) {
	if in.Snapshots || mayRemove("", p.dir, in, p.who) != nil {
		p.row.Refused = true
		return
	}
	p.changes.removed(p.dir, name, in)
	p.leaveQuotas(p.dir, name, in)
	p.tx.Delete(dentryKey(inoOf(p.dir), name))
	p.lose(p.dir, name, in, &command.DataResult{})
	p.touch(p.dir)
	p.put(p.dir)
}

// putBack gives what is left of the tree its name again, as `rm -rf` would have left it.
func (p *pruner) putBack() {
	home, err := liveDir(p.tx, "", file.Ino(p.row.Parent))
	if err != nil || IsTrash(home) || inoOf(topOf(p.tx, home)) != file.Root {
		home = p.lostAndFound()
	}
	p.adopt(home, p.dir.Name, p.dir)
}

// adopt enters in, which has no name, in dir: as name, or if that is taken as something that begins like it. It stores both.
func (o *operation) adopt(dir *command.DataInode, name []byte, in *command.DataInode) {
	const suffixBytes = len(".") + 16
	stem := name[:min(len(name), dc.MaxNameBytes-suffixBytes)]
	for n := uint64(o.now); ; n++ { // from the time on, so that nobody can take a long row of them beforehand
		if _, taken := loadDentry(o.tx, inoOf(dir), name); !taken {
			break
		}
		name = fmt.Appendf(nil, "%s.%x", stem, n)
	}
	if isDir(in) {
		dir.Nlink++
	}
	in.Parent, in.Name, in.Ctime = dir.Ino, name, o.now
	o.raiseLayout(dir, in)
	o.enter(dir, name, in)
	o.changes.adopted(dir, name, in)
	o.touch(dir)
	o.put(dir)
	o.put(in)
}

// lostAndFound gives the directory for what has no other place. Only root may enter it, for what comes there may have been guarded by the directories
// above it. Anybody can have made one of that name: then it is one that adopt has given a suffix.
func (o *operation) lostAndFound() *command.DataInode {
	name := []byte(file.LostAndFound)
	names := [][]byte{name}
	for k := range o.tx.Scan(prefix(dentryKey(file.Root, []byte(file.LostAndFound+".")))) {
		if names = append(names, bytes.Clone(k[len(dentryKey(file.Root, nil)):])); len(names) == file.LostAndFoundNames {
			break
		}
	}
	for _, name := range names {
		if d, ok := loadDentry(o.tx, file.Root, name); ok {
			if in, err := liveDir(o.tx, "", file.Ino(d.Ino)); err == nil && in.Uid == 0 && in.Mode&0o077 == 0 && knowsName(o.tx, in, file.Root, name) {
				return in
			}
		}
	}
	root, _ := loadInode(o.tx, file.Root)
	in := o.newInode(root, &command.DataMake{Mode: file.Dir})
	in.Mode, in.Nlink, in.Uid, in.Gid, in.Acl, in.DefaultAcl = file.Dir|0o700, dirLinks, 0, 0, nil, nil
	o.adopt(root, name, in)
	return in
}

// Removals lists the tops of up to limit trees that are being removed, after one.
func Removals(rd storage.Reader, from file.Ino, limit int) []file.Ino {
	return inosOf(rd, kindRemoval, from, limit)
}

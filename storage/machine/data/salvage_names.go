package data

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"path"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
)

// What users are told of files, by [Salvage] and by a restore of some files.
const (
	LostFile      = "is lost"
	LostEntries   = "may lack entries, whose names are lost"
	lostDirInode  = "has lost its owner, mode, times and settings; it is now root's, with mode 0700"
	lostFileInode = "has lost its owner, mode, times and size, and may lack bytes anywhere; " +
		"it is now root's, with mode 0600"
	LostAttributes = "has lost extended attributes"
)

// NameIn returns the directory entry that an inode's row, or the row of one of its links, says there is. A link does
// not tell the type, but is never a directory.
func NameIn(k, value []byte) (_ *command.DataName, ok bool) {
	switch kindOf(k) {
	case kindLink:
		dir := binary.BigEndian.Uint64(k[prefixBytes+8:])
		return &command.DataName{Dir: dir, Name: bytes.Clone(k[prefixBytes+16:]), Ino: uint64(inoIn(k))}, true
	case kindInode:
		in := &command.DataInode{}
		decode("inode", bytes.Clone(value), in)
		named := in.Nlink > 0 && in.Parent != noParent && inoOf(in) != file.Root && !IsTrash(in)
		return &command.DataName{Dir: in.Parent, Name: in.Name, Ino: in.Ino, Type: in.Mode & file.TypeMask}, named
	}
	return nil, false
}

// EntryOf returns the row of a name.
func EntryOf(n *command.DataName) (k, value []byte) {
	return dentryKey(file.Ino(n.Dir), n.Name), encode(&command.DataDentry{Ino: n.Ino, Type: n.Type})
}

// EntriesKey begins the keys of a directory's entries.
func EntriesKey(dir file.Ino) []byte { return inoKey(kindDentry, dir, 0) }

// LosesNames tells whether rows may be lost from which [NameIn] would get a name.
func LosesNames(gaps storage.Gaps) bool { return touches(gaps, kindInode, kindLink) }

// LosesDecisions tells whether [Unsettled] may miss rows because of gaps.
func LosesDecisions(all []storage.GroupState, gapsOf func(dc.GroupID) storage.Gaps) bool {
	for _, lender := range all {
		share := LoadShare(lender)
		for _, home := range all {
			if home.Group != lender.Group && !share.Spread() && gapsOf(lender.Group).Has(shareKey()) {
				for range home.Scan(prefix(key(kindDecided, 0))) {
					return true
				}
			}
			for _, loan := range share.GetLoans() {
				if _, ok := Decision(home, loan.Id); !ok && gapsOf(home.Group).Has(decidedKey(loan.Id)) {
					return true
				}
			}
		}
	}
	return false
}

// restoreEntries makes the lost entries of a group's inodes again, in whichever group they were.
func (s *salvage) restoreEntries(p *edit.Pass) {
	share := LoadShare(p)
	for _, kind := range []byte{kindInode, kindLink} {
		for k, v := range p.Scan(prefix(key(kind, 0))) {
			n, ok := NameIn(k, v)
			if !ok || s.of(inoIn(k)) != p {
				continue
			}
			dir := file.Ino(n.Dir)
			if !s.of(dir).Lost(dentryKey(dir, n.Name)) {
				continue
			} else if share.Lent(inoIn(k)) { // another group may have renamed or removed it
				s.report(path.Join(s.path(dir), string(n.Name)), "was being renamed or removed, and may have no name")
				continue
			}
			d := &command.DataDentry{Ino: n.Ino, Type: file.Regular}
			in, ok := loadInode(p, inoIn(k))
			if ok {
				d.Type = in.Mode & file.TypeMask
			}
			if parent, ok := loadInode(s.of(dir), dir); ok {
				if d.Quotas = QuotasOf(parent); IsTrash(parent) {
					d.Removed, d.Remover = s.now, &command.DataCaller{}
				}
			}
			s.of(dir).Set(dentryKey(dir, n.Name), encode(d))
		}
	}
}

// substitute returns an inode for what is left of one whose row is lost. It is root's alone, since nobody knows who had
// access. It is nil for a file of which no extent is left.
func substitute(rd storage.Reader, ino file.Ino, dir bool, now int64) *command.DataInode {
	in := &command.DataInode{Ino: uint64(ino), Atime: now, Mtime: now, Ctime: now, Btime: now, Version: 1}
	if dir {
		in.Mode, in.Nlink = file.Dir|0o700, dirLinks
		return in
	}
	in.Mode, in.Nlink = file.Regular|0o600, uint32(max(len(backLinks(rd, ino)), 1))
	for k, v := range rd.Scan(prefix(inoKey(kindExtent, ino, 0))) {
		e := loadExtent(k, v)
		in.Extents, in.Allocated, in.Size = in.Extents+1, in.Allocated+e.len, e.end()
	}
	if in.Extents == 0 {
		return nil
	}
	return in
}

// Substitute stores an inode in place of one whose row is lost, and returns what to tell the user. It returns "" if the
// row is not lost, and [LostFile] if nothing is left of the file.
func Substitute(p *edit.Pass, ino file.Ino, dir bool, now int64) (problem string) {
	if !p.Lost(inodeKey(ino)) {
		return ""
	}
	in := substitute(p, ino, dir, now)
	if in == nil {
		return LostFile
	}
	if p.Set(inodeKey(ino), encode(in)); dir {
		return lostDirInode
	}
	return lostFileInode
}

// reviveNamed gives a substitute to the lost inodes that a group's entries name.
func (s *salvage) reviveNamed(p *edit.Pass) {
	revive := func(n *command.DataName) {
		if ino := file.Ino(n.Ino); s.of(ino).Lost(inodeKey(ino)) {
			if in := substitute(s.of(ino), ino, n.Type == file.Dir, s.now); in != nil {
				in.Parent, in.Name = n.Dir, n.Name
				s.of(ino).Set(inodeKey(ino), encode(in))
			}
		}
	}
	if s.of(file.Root) == p {
		revive(&command.DataName{Dir: uint64(file.Root), Ino: uint64(file.Root), Type: file.Dir})
	}
	for n := range Names(p) {
		if s.of(file.Ino(n.Dir)) == p {
			revive(n)
		}
	}
}

// reviveNameless gives a substitute in lost+found to the other lost inodes that have entries or extents.
func (s *salvage) reviveNameless(p *edit.Pass) {
	for _, kind := range []byte{kindDentry, kindExtent} {
		var last file.Ino
		span := prefix(key(kind, 0))
		span.KeysOnly = true
		for k := range p.Scan(span) {
			ino := inoIn(k)
			if seen := ino == last; seen || s.of(ino) != p || !p.Lost(inodeKey(ino)) {
				last = ino
				continue
			}
			last = ino
			in := substitute(p, ino, kind == kindDentry, s.now)
			switch p.Delete(trashKey(ino)); {
			case p.Has(removalKey(ino)):
			case p.Has(orphanKey(ino)):
				in.Nlink = 0
			default:
				dir := s.makeLostAndFound()
				in.Parent, in.Name, in.Nlink = uint64(dir), fmt.Appendf(nil, "inode-%d", uint64(ino)), 1
				if isDir(in) {
					in.Nlink = dirLinks
				}
				s.of(dir).Set(EntryOf(&command.DataName{
					Dir: in.Parent, Name: in.Name, Ino: in.Ino, Type: in.Mode & file.TypeMask,
				}))
			}
			p.Set(inodeKey(ino), encode(in))
		}
	}
}

func (s *salvage) makeLostAndFound() file.Ino {
	if s.lostAndFound == 0 {
		s.groups[s.layout.GroupOfInode(file.Root)].Do(func(tx storage.Tx) {
			c := &command.DataCommand{Version: newest, Now: s.now, Caller: &command.DataCaller{}}
			o := newOperation(tx, c)
			o.tx = o.versioning(c)
			s.lostAndFound = inoOf(o.lostAndFound())
			o.finish()
		})
	}
	return s.lostAndFound
}

// checkEntries removes the entries of files of which nothing is left, and makes lost rows of links again.
func (s *salvage) checkEntries(p *edit.Pass) {
	if !s.touches(kindInode, kindLink) {
		return
	}
	for n := range Names(p) {
		dir, ino := file.Ino(n.Dir), file.Ino(n.Ino)
		switch home := s.of(ino); {
		case s.of(dir) != p:
		case home.Lost(inodeKey(ino)):
			s.keepName(p, n)
			p.Delete(dentryKey(dir, n.Name))
			s.report(path.Join(s.path(dir), string(n.Name)), LostFile)
		case home.Lost(linkKey(ino, dir, n.Name)):
			if in, ok := loadInode(home, ino); ok && hasSeveralNames(in) {
				home.Set(linkKey(ino, dir, n.Name), nil)
			}
		}
	}
}

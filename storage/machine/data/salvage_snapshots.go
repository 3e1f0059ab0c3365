package data

import (
	"encoding/binary"
	"iter"
	"path"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
)

// salvageSnapshots removes from the snapshots the inodes that they could show wrongly, and drops those snapshots whose
// root is among them. A snapshot that lacks a version would show a later row in its place.
func (s *salvage) salvageSnapshots() {
	s.maxTags = map[dc.GroupID]uint64{}
	s.step(s.findMaxTag)
	s.recordsLost = s.touches(kindCatalog, kindListed) && !s.listsAgree()
	var kept []*command.DataSnapshot
	dropped := false
	s.step(func(p *edit.Pass) {
		if p != s.passes[0] {
			return
		}
		s.snapshots = CatalogList(p).All
		for _, snapshot := range Snapshots(p, 0) {
			if s.survives(snapshot) {
				kept = append(kept, snapshot)
			} else if dropped = true; !file.HiddenSnapshot(string(snapshot.Name)) {
				s.report(s.snapshotPath(snapshot), "is dropped, because rows of its directory may be lost")
			}
		}
	})
	if dropped || s.recordsLost {
		s.keepSnapshots(kept)
	}
	if len(s.snapshots) > 0 && s.touches(kindVersion, kindExtent, kindXattr) {
		s.step(func(p *edit.Pass) {
			s.hideNames(p, kept)
			s.hideInodes(p)
		})
	}
}

// findMaxTag takes the newest snapshot that any group knows in place of a lost row.
func (s *salvage) findMaxTag(p *edit.Pass) {
	tag := maxTag(p)
	if p.Lost(key(kindMaxTag, 0)) {
		for _, other := range s.passes {
			for _, snapshot := range slices.Concat(SnapshotList(other).All, Snapshots(other, 0)) {
				tag = max(tag, snapshot.Id)
			}
		}
		for k := range p.Scan(prefix(key(kindVersion, 0))) {
			tag = max(tag, tagIn(k))
		}
		if tag > 0 {
			p.Set(key(kindMaxTag, 0), binary.BigEndian.AppendUint64(nil, tag))
		}
	}
	s.maxTags[p.ID] = tag
}

// listsAgree tells whether each group lists the snapshots of the catalog, so that neither has lost a row.
func (s *salvage) listsAgree() bool {
	agree := true
	s.step(func(p *edit.Pass) {
		own, all := SnapshotList(p), CatalogList(s.passes[0])
		agree = agree && own.Revision == all.Revision && own.Revision > 0 &&
			slices.EqualFunc(own.All, all.All, func(a, b *command.DataSnapshot) bool { return a.Id == b.Id })
	})
	return agree
}

// survives tells whether a snapshot is kept. Nobody could be told what a hidden one lacks.
func (s *salvage) survives(snapshot *command.DataSnapshot) bool {
	root := file.Ino(snapshot.Root)
	return s.doubtfulUpTo(root) < snapshot.Id && !s.of(root).Lost(inodeKey(root)) &&
		!(file.HiddenSnapshot(string(snapshot.Name)) && s.touches(kindVersion))
}

func (s *salvage) snapshotPath(snapshot *command.DataSnapshot) string {
	return path.Join(s.path(file.Ino(snapshot.Root)), controlName, "snapshots", string(snapshot.Name))
}

func (s *salvage) hasSnapshots(dir file.Ino) bool {
	return slices.ContainsFunc(Snapshots(s.passes[0], dir), func(snapshot *command.DataSnapshot) bool {
		return !file.HiddenSnapshot(string(snapshot.Name))
	})
}

// keepSnapshots writes the catalog and the lists again, with only these snapshots and a revision above all lost ones.
func (s *salvage) keepSnapshots(kept []*command.DataSnapshot) {
	var revision uint64
	s.step(func(p *edit.Pass) {
		revision = max(revision, SnapshotList(p).Revision, LoadCatalog(p).Revision, maxTag(p))
		for _, snapshot := range Snapshots(p, 0) {
			revision = max(revision, snapshot.Id)
		}
		for _, v := range p.Scan(prefix(key(kindInode, 0))) {
			in := &command.DataInode{}
			decode("inode", v, in)
			revision = max(revision, in.SnapshotsRevision)
		}
	})
	if s.recordsLost && s.touches(kindInode) && s.touches(kindCatalog) { // an inode would tell of its snapshots
		s.report("/dc/data", "may have lost snapshots")
	}
	if revision == 0 {
		return
	}
	s.relisted, revision = true, revision+skippedRevisions
	s.step(func(p *edit.Pass) {
		if p.DeleteAll(prefix(key(kindCatalog, 0))); p == s.passes[0] {
			p.Set(catalogKey(), encode(&command.DataCatalog{Revision: revision, Published: revision}))
			for _, snapshot := range kept {
				p.Set(recordKey(snapshot.Root, snapshot.Name), encode(snapshot))
			}
		}
		if len(kept) == 0 {
			p.DeleteAll(prefix(key(kindVersion, 0)))
		}
	})
	s.step(func(p *edit.Pass) {
		s.snapshots = CatalogList(s.passes[0]).All
		p.DeleteAll(prefix(key(kindListed, 0)))
		for _, snapshot := range s.snapshots {
			p.Set(listedKey(snapshot.Id), encode(snapshot))
		}
		newest := s.snapshots[max(len(s.snapshots)-1, 0):]
		p.Set(listHeadKey(), encode(&command.DataSnapshotList{Revision: revision, All: newest}))
	})
}

// lastChanged returns the highest tag of an inode's versions. Later snapshots show its live rows.
func lastChanged(p *edit.Pass, ino file.Ino) (tag uint64) {
	span := prefix(inoKey(kindVersion, ino, 0))
	span.KeysOnly = true
	for k := range p.Scan(span) {
		tag = max(tag, tagIn(k))
	}
	return tag
}

// doubtfulUpTo returns the id up to which snapshots may show an inode wrongly, or 0. The inode may have lost versions,
// or live rows that an earlier state shares.
func (s *salvage) doubtfulUpTo(ino file.Ino) uint64 {
	p := s.of(ino)
	if p.Gaps.Under(inoKey(kindVersion, ino, 0)) {
		return s.maxTags[p.ID]
	} else if !p.Gaps.Under(inoKey(kindExtent, ino, 0)) && !p.Gaps.Under(inoKey(kindXattr, ino, 0)) {
		return 0
	}
	changed := lastChanged(p, ino)
	for _, snapshot := range slices.Backward(s.snapshots) {
		if snapshot.Id > changed {
			continue
		}
		then := &SnapshotReader{p, snapshot}
		if in, ok := loadInode(then, ino); ok && isRegular(in) && in.Nlink > 0 {
			var extents uint64
			for range then.Scan(prefix(inoKey(kindExtent, ino, 0))) {
				extents++
			}
			if extents < in.Extents || LostXattrs(then, in, p.Gaps) {
				return snapshot.Id
			}
		}
	}
	return 0
}

// hideNames removes the entries of doubtful inodes from the snapshots, and reports them.
func (s *salvage) hideNames(p *edit.Pass, named []*command.DataSnapshot) {
	for n := range Names(p) {
		s.hideName(p, n, 0, named)
	}
	for k, value := range p.Scan(prefix(key(kindVersion, 0))) {
		if v := loadVersion(k, value); v.exists && v.kind() == kindDentry {
			var d command.DataDentry
			decode("directory entry", v.value, &d)
			n := &command.DataName{Dir: uint64(inoIn(k)), Name: v.row[prefixBytes+8:], Ino: d.Ino}
			s.hideName(p, n, v.tag, named)
		}
	}
}

// hideName takes the version of an entry that has a tag, or for 0 the live entry.
func (s *salvage) hideName(p *edit.Pass, n *command.DataName, tag uint64, named []*command.DataSnapshot) {
	dir, ino := file.Ino(n.Dir), file.Ino(n.Ino)
	upTo, row := s.doubtfulUpTo(ino), dentryKey(dir, n.Name)
	if upTo == 0 || s.of(dir) != p {
		return
	}
	shows := func(id uint64) bool {
		v, _ := firstVersion(p, row, id)
		return v.tag == tag
	}
	for _, snapshot := range named {
		if snapshot.Id > upTo || madeAfter(ino, snapshot) || !shows(snapshot.Id) {
			continue
		}
		if above, ok := s.pathIn(snapshot, dir); ok {
			s.report(path.Join(above, string(n.Name)), "is left out of its snapshot, because rows of it may be lost")
		}
	}
	if tag != 0 && tag <= upTo {
		p.Set(versionKey(row, tag), nil)
	} else if shows(upTo) {
		s.setVersion(p, version{row: row, tag: upTo})
	}
}

// setVersion may store a tag that only another group has had.
func (s *salvage) setVersion(p *edit.Pass, v version) {
	s.groups[slices.Index(s.passes, p)].Do(func(tx storage.Tx) { v.put(tx) })
}

// pathIn returns the path of a directory in a snapshot, if that is going to have it.
func (s *salvage) pathIn(snapshot *command.DataSnapshot, dir file.Ino) (name string, ok bool) {
	for dir != file.Ino(snapshot.Root) {
		in, ok := loadInode(&SnapshotReader{s.of(dir), snapshot}, dir)
		if !ok || in.Nlink == 0 || dir == file.Root || in.Parent == noParent || IsTrash(in) ||
			len(name) > maxPathBytes || s.doubtfulUpTo(dir) >= snapshot.Id {
			return "", false
		}
		name, dir = path.Join(string(in.Name), name), file.Ino(in.Parent)
	}
	return path.Join(s.snapshotPath(snapshot), name), true
}

// hideInodes makes the doubtful inodes absent, as [operation.exclude] does. The leader collects their other versions.
func (s *salvage) hideInodes(p *edit.Pass) {
	for _, kind := range []byte{kindInode, kindVersion} {
		for ino := range owners(p, kind) {
			upTo := s.doubtfulUpTo(ino)
			if upTo == 0 || s.of(ino) != p {
				continue
			}
			for v := range versionsFrom(p, inodeKey(ino), 0) {
				if v.tag < upTo {
					p.Delete(v.key())
				}
			}
			p.Set(versionKey(inodeKey(ino), upTo), nil)
		}
	}
}

// owners yields the inodes that have rows of a kind.
func owners(rd storage.Reader, kind byte) iter.Seq[file.Ino] {
	return func(yield func(file.Ino) bool) {
		var last file.Ino
		span := prefix(key(kind, 0))
		span.KeysOnly = true
		for k := range rd.Scan(span) {
			if inoIn(k) != last && !yield(inoIn(k)) {
				return
			}
			last = inoIn(k)
		}
	}
}

// keepName leaves the entry of a lost file to the snapshots that have an earlier state of it.
func (s *salvage) keepName(p *edit.Pass, n *command.DataName) {
	ino := file.Ino(n.Ino)
	var last version
	for last = range versionsFrom(s.of(ino), inodeKey(ino), 0) {
	}
	row, value := EntryOf(n)
	if _, kept := firstVersion(p, row, last.tag); last.exists && !kept {
		s.setVersion(p, version{row: row, tag: last.tag, exists: true, value: value})
	}
}

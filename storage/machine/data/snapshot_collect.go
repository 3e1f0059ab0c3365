package data

import (
	"bytes"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// Versioned lists up to limit inodes that have versions, after an inode.
func Versioned(rd storage.Reader, from file.Ino, limit int) (all []file.Ino) {
	span := storage.Span{End: afterPrefix(key(kindVersion, 0)), KeysOnly: true}
	for found := true; found && len(all) < limit; {
		span.Start, found = inoKey(kindVersion, from+1, 0), false
		for k := range rd.Scan(span) {
			from, found, all = inoIn(k), true, append(all, inoIn(k))
			break
		}
	}
	return all
}

// ChangedSince tells whether an inode has a version that a snapshot could show.
func ChangedSince(rd storage.Reader, ino file.Ino, id file.SnapshotID) bool {
	span := prefix(inoKey(kindVersion, ino, 0))
	span.KeysOnly = true
	for k := range rd.Scan(span) {
		if loadVersion(k, nil).tag >= uint64(id) {
			return true
		}
	}
	return false
}

// ParentsAt gives, for each of some snapshots that are sorted by id, the directories in which an inode had a name.
func ParentsAt(rd storage.Reader, ino file.Ino, snapshots []*command.DataSnapshot) [][]file.Ino {
	parents := make([][]file.Ino, len(snapshots))
	sameUntil := uint64(0) // every change of a name changes the inode too
	for i, s := range snapshots {
		if madeAfter(ino, s) {
			continue
		}
		if s.Id <= sameUntil {
			parents[i] = parents[i-1]
			continue
		}
		sameUntil = snapshots[len(snapshots)-1].Id
		if v, ok := firstVersion(rd, inodeKey(ino), s.Id); ok {
			sameUntil = v.tag
		}
		then := &SnapshotReader{rd, s}
		if in, ok := loadInode(then, ino); ok && in.Nlink > 0 {
			for _, l := range Links(then, in, file.MaxLinks) {
				parents[i] = append(parents[i], l.Dir)
			}
		}
	}
	return parents
}

// A Review finds the versions of one inode that no snapshot shows.
type Review struct {
	Ino    file.Ino
	List   *command.DataSnapshotList
	Within []*command.DataSnapshot // those of List that have the inode in their tree

	last version // that was looked at
}

// Next looks at more versions, adds the unneeded ones to c, and tells whether all have been seen. It counts down left.
//
// The attributes and names of an inode that is in any snapshot stay true for all of them, since they tell in which it
// is. An inode that is in none is made absent from all, which also keeps commands from adding versions.
func (r *Review) Next(rd storage.Reader, c *command.DataDropVersions, left *int) (done bool) {
	p := inoKey(kindVersion, r.Ino, 0)
	span := prefix(p)
	if r.last.row != nil {
		span = after(p, r.last.key())
	} else if len(r.Within) == 0 && !r.excluded(rd) {
		c.Outside = append(c.Outside, uint64(r.Ino))
	}
	span.KeysOnly = true
	for k := range rd.Scan(span) {
		v, readers, earlier := loadVersion(k, nil), r.Within, uint64(0)
		if len(readers) > 0 && (v.kind() == kindInode || v.kind() == kindLink) {
			readers = r.List.All
		}
		if bytes.Equal(v.row, r.last.row) {
			earlier = r.last.tag
		}
		i, _ := findSnapshot(readers, earlier+1)
		shown := i < len(readers) && readers[i].Id <= v.tag
		// A tag beyond the list has come with a slot from a group that has a newer one.
		if !shown && v.tag <= r.List.Revision && (len(readers) > 0 || v.kind() != kindInode) {
			c.Keys = append(c.Keys, bytes.Clone(k))
		}
		if r.last, *left = v, *left-1; *left <= 0 {
			return false
		}
	}
	return true
}

// excluded tells whether the inode's own row has just the version that [operation.exclude] leaves, and needs it.
func (r *Review) excluded(rd storage.Reader) bool {
	all := slices.Collect(versionsFrom(rd, inodeKey(r.Ino), 0))
	_, alive := loadInode(rd, r.Ino)
	return alive && len(all) == 1 && !all[0].exists && len(r.List.All) > 0 && r.List.All[0].Id <= all[0].tag
}

// dropVersions skips inodes that are not free, and then asks to be repeated.
func (o *operation) dropVersions(c *command.DataDropVersions) (*command.DataResult, error) {
	revision, newest := listHead(o.tx)
	if revision != c.Revision {
		return nil, dc.Errorf(dc.WrongEpoch, "", "", "the snapshots have changed")
	}
	res := &command.DataResult{}
	free := func(ino file.Ino) bool {
		res.More = res.More || !o.share.Free(ino)
		return o.share.Free(ino)
	}
	for _, ino := range c.Outside {
		if free(file.Ino(ino)) {
			o.exclude(file.Ino(ino), revision, newest)
		}
	}
	for _, k := range c.Keys {
		if value, ok := o.tx.Get(k); ok && free(inoIn(k)) {
			if e, ok := extentIn(k, value); ok {
				o.blocks.countExtent(o.tx, e, -1)
			}
			o.tx.Delete(k)
		}
	}
	return res, nil
}

// exclude makes an inode absent from all snapshots up to a revision.
func (o *operation) exclude(ino file.Ino, revision uint64, newest *command.DataSnapshot) {
	_, shows := loadInode(o.tx, ino)
	for _, v := range slices.Collect(versionsFrom(o.tx, inodeKey(ino), 0)) {
		if v.tag <= revision {
			o.tx.Delete(v.key())
		} else {
			shows = true
		}
	}
	if shows && newest != nil && !madeAfter(ino, newest) {
		version{row: inodeKey(ino), tag: newest.Id}.put(o.tx)
	}
}

// countKept adds the extents of versions to those that lie in one part of all blocks, and checks their blocks.
func (c *checker) countKept(counted map[file.BlockID]uint32, part, parts int) {
	for ino, e := range keptExtents(c.rd) {
		id := e.blockID()
		if int(id.Seq%uint64(parts)) != part {
			continue
		}
		counted[id]++
		if row, _ := loadBlock(c.rd, e.block); e.blockOff+e.len > int64(row.GetSize()) {
			c.find("extents", ino.String(),
				"in a snapshot, the extent at %d lies in block %s, which is unknown or shorter", e.off, id)
		}
	}
}

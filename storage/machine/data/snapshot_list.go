package data

import (
	"cmp"
	"encoding/binary"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// SnapshotDropped is emitted when a snapshot has left the group's list, so that versions since may be unneeded.
type SnapshotDropped struct{ ID file.SnapshotID }

func listHeadKey() []byte        { return key(kindListed, 0) }
func listedKey(id uint64) []byte { return binary.BigEndian.AppendUint64(key(kindListed, 8), id) }

// listHead gives the revision of the group's list, and its newest snapshot or nil.
func listHead(rd storage.Reader) (revision uint64, newest *command.DataSnapshot) {
	b, ok := rd.Get(listHeadKey())
	if !ok {
		return 0, nil
	}
	var head command.DataSnapshotList
	if decode("snapshot list", b, &head); len(head.All) == 0 {
		return head.Revision, nil
	}
	return head.Revision, head.All[0]
}

// SnapshotList reads the snapshots that the group keeps versions for.
func SnapshotList(rd storage.Reader) *command.DataSnapshotList {
	revision, _ := listHead(rd)
	return &command.DataSnapshotList{Revision: revision, All: scanSnapshots(rd, after(listHeadKey(), listHeadKey()))}
}

func scanSnapshots(rd storage.Reader, span storage.Span) (all []*command.DataSnapshot) {
	for _, v := range rd.Scan(span) {
		all = append(all, decodeSnapshot(v, true))
	}
	return all
}

// decodeSnapshot takes the results of Get, and gives nil if there was no row.
func decodeSnapshot(row []byte, ok bool) *command.DataSnapshot {
	if !ok {
		return nil
	}
	s := &command.DataSnapshot{}
	decode("snapshot", row, s)
	return s
}

// newestAt gives the newest snapshot that had begun at a revision, or nil.
func newestAt(rd storage.Reader, revision uint64) *command.DataSnapshot {
	if _, newest := listHead(rd); newest.GetId() <= revision {
		return newest
	}
	for _, v := range rd.Scan(storage.Span{Start: listedKey(0), End: listedKey(revision + 1), Reverse: true}) {
		return decodeSnapshot(v, true)
	}
	return nil
}

// findSnapshot searches snapshots that are sorted by id.
func findSnapshot(all []*command.DataSnapshot, id uint64) (int, bool) {
	return slices.BinarySearchFunc(all, id, func(s *command.DataSnapshot, id uint64) int {
		return cmp.Compare(s.Id, id)
	})
}

// LastSeq gives the last inode sequence number that the group has given out.
func LastSeq(rd storage.Reader) uint64 { return loadUsage(rd).Seq }

// madeAfter tells from its number that an inode is younger than a snapshot. Others may be younger too.
func madeAfter(ino file.Ino, s *command.DataSnapshot) bool {
	return ino.Seq() > s.LastSeq
}

func (o *operation) snapshotList(c *command.DataSnapshotList) (*command.DataResult, error) {
	if revision, _ := listHead(o.tx); revision >= c.Revision {
		return &command.DataResult{}, nil
	}
	i, begins := findSnapshot(c.All, c.Revision)
	if begins && c.All[i].LastSeq != 0 && c.All[i].LastSeq < o.space().Seq {
		return nil, dc.Errorf(dc.Conflict, "snapshot", "", "too many files were created while it began")
	}
	o.putSnapshotList(c)
	return &command.DataResult{}, nil
}

func (o *operation) putSnapshotList(list *command.DataSnapshotList) {
	old, u := SnapshotList(o.tx).All, o.space()
	for _, s := range old {
		if _, stays := findSnapshot(list.All, s.Id); !stays {
			o.tx.Delete(listedKey(s.Id))
			o.tx.Emit(SnapshotDropped{file.SnapshotID(s.Id)})
		}
	}
	head := &command.DataSnapshotList{Revision: list.Revision}
	for _, s := range list.All {
		if i, known := findSnapshot(old, s.Id); known {
			s = old[i]
		} else {
			s = &command.DataSnapshot{Id: s.Id, Root: s.Root, LastSeq: cmp.Or(s.LastSeq, u.Seq)}
			u.Seq = max(u.Seq, s.LastSeq)
			o.tx.Set(listedKey(s.Id), encode(s))
		}
		head.All = append(head.All[:0], s)
	}
	o.tx.Set(listHeadKey(), encode(head))
}

// pin notes in a directory whether it has snapshots. Its new version tells mounts that their names may have changed.
func (o *operation) pin(c *command.DataPin) (*command.DataResult, error) {
	dir, err := liveDir(o.tx, "snapshot", file.Ino(c.Ino))
	if err != nil {
		return nil, err
	}
	if c.Pinned && IsTrash(dir) {
		return nil, dc.Errorf(dc.Invalid, "snapshot", file.TrashName, "a trash cannot have snapshots")
	}
	if c.Revision > dir.SnapshotsRevision {
		dir.Snapshots, dir.SnapshotsRevision = c.Pinned, c.Revision
		dir.Version++
		o.put(dir)
	}
	return &command.DataResult{}, nil
}

// keepsSnapshots refuses to remove a directory that has snapshots, since they are found only through it.
func keepsSnapshots(op string, in *command.DataInode) error {
	if !in.Snapshots {
		return nil
	}
	return dc.Errorf(dc.NotEmpty, op, string(in.Name),
		"the directory has snapshots; list its .dc/snapshots, and write drop-snapshot NAME to its .dc/ctl")
}

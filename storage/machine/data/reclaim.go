package data

import (
	"bytes"
	"encoding/binary"
	"iter"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// inodeBytes is what an inode is taken to free besides its content.
const inodeBytes = 4 * dc.KiB

// A Reference is the hold that one name of a file has on a block, or on the file's inode.
type Reference struct {
	Key   string  // of what it holds
	Bytes int64   // the size of that
	Part  float64 // of all references to it
}

// References yields the references of one name of a file, except to what stays in a snapshot when the file is deleted.
// within are the snapshots that have the file.
func References(rd storage.Reader, ino file.Ino, within []*command.DataSnapshot) iter.Seq[Reference] {
	return func(yield func(Reference) bool) {
		in, ok := loadInode(rd, ino)
		if !ok || in.Nlink == 0 {
			return
		}
		part := 1 / float64(in.Nlink)
		if in.Extents == 0 { // otherwise the inode alone is not worth the file
			if len(within) == 0 {
				yield(Reference{string(inodeKey(ino)), inodeBytes + int64(len(in.Inline)), part})
			}
			return
		}
		for k, row := range rd.Scan(prefix(inoKey(kindExtent, ino, 0))) {
			e := loadExtent(k, row)
			if shownByAny(rd, within, k, e) {
				continue
			}
			b, _ := loadBlock(rd, e.block)
			if !yield(Reference{string(e.block), int64(b.GetSize()), part / float64(max(b.GetRefs(), 1))}) {
				return
			}
		}
	}
}

// shownByAny tells whether one of some snapshots has the block of e under the extent's key.
func shownByAny(rd storage.Reader, snapshots []*command.DataSnapshot, k []byte, e extent) bool {
	for _, s := range snapshots {
		if row, ok := (&SnapshotReader{rd, s}).Get(k); ok && bytes.Equal(loadExtent(k, row).block, e.block) {
			return true
		}
	}
	return false
}

// OrphanedAt returns when an inode lost its last name, in Unix nanoseconds, or 0 if it is no orphan.
func OrphanedAt(rd storage.Reader, ino file.Ino) int64 {
	if row, _ := rd.Get(orphanKey(ino)); len(row) == 8 {
		return int64(binary.BigEndian.Uint64(row))
	}
	return 0
}

// NamesDir tells whether an entry names a directory, which may be another group's.
func NamesDir(rd storage.Reader, dir file.Ino, name []byte) bool {
	d, _ := loadDentry(rd, dir, name)
	return d.GetType() == file.Dir
}

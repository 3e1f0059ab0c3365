package data

import (
	"iter"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// FileBytesIn counts the bytes that one file has in some blocks. rd may be a [SnapshotReader].
func FileBytesIn(rd storage.Reader, ino file.Ino, blocks map[file.BlockID]bool) (n int64) {
	for k, v := range rd.Scan(prefix(inoKey(kindExtent, ino, 0))) {
		if e := loadExtent(k, v); blocks[e.blockID()] {
			n += e.len
		}
	}
	return n
}

// KeptNames is [Names] for the entries that only snapshots show.
func KeptNames(rd storage.Reader) iter.Seq[*command.DataName] {
	return func(yield func(*command.DataName) bool) {
		for k, value := range rd.Scan(prefix(key(kindVersion, 0))) {
			v := loadVersion(k, value)
			if !v.exists || v.kind() != kindDentry {
				continue
			}
			var d command.DataDentry
			decode("directory entry", v.value, &d)
			if !yield(&command.DataName{Dir: uint64(inoIn(k)), Name: v.row[prefixBytes+8:], Ino: d.Ino, Type: d.Type}) {
				return
			}
		}
	}
}

// HasName tells whether a directory has an entry. rd may be a [SnapshotReader].
func HasName(rd storage.Reader, name *command.DataName) bool {
	var d command.DataDentry
	value, ok := rd.Get(dentryKey(file.Ino(name.Dir), name.Name))
	if ok {
		decode("directory entry", value, &d)
	}
	return ok && d.Ino == name.Ino
}

package data

import (
	"iter"
	"slices"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// This file is for reading some files from a backup, of whose rows only those are kept that they need.

func kindOf(k []byte) byte {
	if len(k) < prefixBytes || k[0] != 0 || k[1] != 0 {
		return 0
	}
	return k[prefixBytes-1]
}

// NameRow tells whether [Children], [MergeLayouts] or [Unsettled] need a row.
func NameRow(k []byte) bool {
	kind := kindOf(k)
	return kind == kindDentry || kind == kindShare || kind == kindDecided
}

// EntryRow gives the directory and the name of a row that is a directory entry. name is a part of k.
func EntryRow(k []byte) (dir file.Ino, name []byte, ok bool) {
	if kindOf(k) != kindDentry || len(k) < prefixBytes+8 {
		return 0, nil, false
	}
	return inoIn(k), k[prefixBytes+8:], true
}

// PastEntries tells whether a key comes after those of all directory entries.
func PastEntries(k []byte) bool { return kindOf(k) > kindDentry }

// ContentRow gives the inode for whose [Inode], [Extents] or [Xattrs] a row is needed.
func ContentRow(k []byte) (_ file.Ino, ok bool) {
	if kind := kindOf(k); kind != kindInode && kind != kindExtent && kind != kindXattr {
		return 0, false
	}
	return ownerOf(k)
}

// Unsettled returns the rows that other groups have decided to write to a group, and that it has not received.
func Unsettled(own storage.Reader, all []storage.GroupState) (rows []*command.DataRow) {
	for _, loan := range LoadShare(own).GetLoans() {
		for _, g := range all {
			if decision, ok := Decision(g, loan.Id); ok && LoadShare(g).GetNumber() == loan.Home {
				rows = append(rows, decision.Rows...)
			}
		}
	}
	return rows
}

// WriteRows writes what [Unsettled] has returned.
func WriteRows(tx storage.Tx, rows []*command.DataRow) {
	for _, r := range rows {
		writeRow(tx, r)
	}
}

// Child reads a directory entry without its inodes.
func Child(rd storage.Reader, dir file.Ino, name string) (_ *command.DataDentry, ok bool) {
	return loadDentry(rd, dir, []byte(name))
}

// Children yields the entries of a directory likewise.
func Children(rd storage.Reader, dir file.Ino) iter.Seq2[string, *command.DataDentry] {
	return func(yield func(string, *command.DataDentry) bool) {
		p := inoKey(kindDentry, dir, 0)
		for k, v := range rd.Scan(prefix(p)) {
			d := &command.DataDentry{}
			if decode("directory entry", slices.Clone(v), d); !yield(string(k[len(p):]), d) {
				return
			}
		}
	}
}

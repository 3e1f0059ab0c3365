package data

import (
	"bytes"
	"encoding/binary"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A Link is one name of an inode.
type Link struct {
	Dir  file.Ino
	Name string
}

// Links returns up to most names of an inode, beginning with the one in its row. A file that has lost its last name
// keeps that one, and a file that was made without a name has the empty name in its directory.
func Links(rd storage.Reader, in *command.DataInode, most int) []Link {
	links := []Link{{parentOf(rd, in), string(in.Name)}}
	if isDir(in) || in.Nlink <= 1 {
		return links
	}
	p := inoKey(kindLink, inoOf(in), 0)
	span := prefix(p)
	span.KeysOnly = true
	for k := range rd.Scan(span) {
		if len(links) == most {
			break
		}
		if l := (Link{file.Ino(binary.BigEndian.Uint64(k[len(p):])), string(k[len(p)+8:])}); l != links[0] {
			links = append(links, l)
		}
	}
	return links
}

// Ancestors returns dir and the directories above it, up to most of them. The list ends with the root, or before a
// directory that is gone or belongs to another group. A tree that is being removed counts as being where it was.
func Ancestors(rd storage.Reader, dir file.Ino, most int) (all []*command.DataInode) {
	share := LoadShare(rd)
	for len(all) < most && share.Owns(dir) {
		in, ok := loadInode(rd, dir)
		if !ok || !isDir(in) {
			break
		}
		in.Parent, in.DefaultAcl = uint64(parentOf(rd, in)), nil
		if all = append(all, in); dir == file.Root {
			break
		}
		dir = file.Ino(in.Parent)
	}
	return all
}

func parentOf(rd storage.Reader, in *command.DataInode) file.Ino {
	if in.Parent != noParent {
		return file.Ino(in.Parent)
	}
	return file.Ino(loadRemoval(rd, inoOf(in)).Parent)
}

// May tells whether the mode and access control list of an inode give who all the bits of access(2) in want.
func May(in *command.DataInode, who *command.DataCaller, want uint32) bool { return may(in, who, want) }

// HasBlock tells whether the byte of a file at an offset lies in a block.
func HasBlock(rd storage.Reader, ino file.Ino, off int64, block []byte) bool {
	return HasBlockRange(rd, file.Access{Ino: ino, Off: off, Block: block})
}

// HasBlockRange tells whether a file has the part of a block that an access names.
func HasBlockRange(rd storage.Reader, a file.Access) bool {
	if a.Off < 0 || a.Off >= file.MaxFileBytes {
		return false
	}
	before := storage.Span{Start: inoKey(kindExtent, a.Ino, 0), End: extentKey(a.Ino, a.Off+1), Reverse: true}
	for k, v := range rd.Scan(before) {
		e := loadExtent(k, v)
		if e.end() <= a.Off || e.isInline() || !bytes.Equal(e.block, a.Block) {
			return false
		}
		if a.BlockLen == 0 {
			return true
		}
		row, _ := loadBlock(rd, e.block)
		size, end := int64(row.GetSize()), e.blockOff+e.len
		return e.blockOff <= a.BlockOff && (end == size || int64(a.BlockLen) <= end-a.BlockOff)
	}
	return false
}

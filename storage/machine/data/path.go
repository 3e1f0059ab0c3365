package data

import (
	"iter"
	"path"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

const maxPathBytes = 4096 // PATH_MAX

// Path gives one name of an inode, below the root, if who could find it by listing directories. Otherwise it is empty, as it is for a
// file without a name and for a name too long to be used. If the way up leaves the group, the name begins in the directory from: ask its group about that, with the name as below.
func Path(rd storage.Reader, who *command.DataCaller, ino file.Ino, below string) (name string, from file.Ino) {
	share := LoadShare(rd)
	for name = below; share.Owns(ino); {
		in, ok := loadInode(rd, ino)
		if !ok || in.Nlink == 0 || in.Parent == noParent || name != "" && !may(in, who, WantRead|WantExec) || len(name) > maxPathBytes {
			return "", 0
		}
		if ino == file.Root {
			return name, 0
		}
		name, ino = path.Join(string(in.Name), name), file.Ino(in.Parent)
	}
	return name, ino
}

// climb yields dir and the directories above it, up to the root or the top of a tree that is being removed. In damaged rows it ends before a parent that is missing
// or has come already.
func climb(rd storage.Reader, dir *command.DataInode) iter.Seq[*command.DataInode] {
	return func(yield func(*command.DataInode) bool) {
		seen := map[uint64]bool{}
		for at, ok := dir, true; ok && yield(at); at, ok = loadInode(rd, file.Ino(at.Parent)) {
			if seen[at.Ino] = true; seen[at.Parent] || inoOf(at) == file.Root || at.Parent == noParent {
				return
			}
		}
	}
}

// topOf gives the last that [climb] yields.
func topOf(rd storage.Reader, dir *command.DataInode) (top *command.DataInode) {
	for top = range climb(rd, dir) {
	}
	return top
}

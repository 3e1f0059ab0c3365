package data

import (
	"bytes"
	"iter"
	"slices"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

const (
	tallyNames    = 256 // of a directory, that are read before those are gone into
	nearInodes    = 32  // over so many rows a scan steps sooner than it begins anew
	scannedInodes = 3   // fewer are not worth a scan
)

// A Stop is what a tally has yet to count: an inode with all below it or, with After, what a directory has after that name.
type Stop struct {
	Ino   file.Ino
	In    file.Ino // the directory that named it; 0 if that is not to be checked
	Leaf  bool     // it is no directory
	After []byte
}

// A Tally counts a part of a tree (docs/design/files.md#usage-scans). Each name is checked as it is reached, as for one who lists directories.
type Tally struct {
	Who   *command.DataCaller
	Plain bool // modes hold for Who even if that is user 0

	Sum    file.Tally // without Linked
	Linked []file.Linked
	// Delegated is an inode that was met and that a node may have changed, or 0.
	Delegated file.Ino
	// QuotaDepth is the most quotas that hold in any counted directory which has one of its own.
	QuotaDepth int
	// File, if set, is called for each name of a file that is no directory.
	File func(*command.DataInode)

	delegations Delegations
}

// Walk counts depth first from the last of stops, for about as many names as it may, and gives what is left in the same order: with the inodes that are not [Share.Free] last.
// It takes stops over.
func (t *Tally) Walk(rd storage.Reader, stops []Stop, names int) []Stop {
	share := LoadShare(rd)
	t.delegations = LoadDelegations(rd)
	var elsewhere []Stop
	var leaves []file.Ino
	for len(stops) > 0 && (names > 0 || stops[len(stops)-1].Leaf) {
		at := stops[len(stops)-1]
		switch stops = stops[:len(stops)-1]; {
		case !share.Free(at.Ino):
			elsewhere = append(elsewhere, at)
		case at.Leaf:
			leaves = append(leaves, at.Ino)
		default:
			before := len(stops)
			stops = t.enter(rd, at, stops)
			names -= 1 + len(stops) - before
		}
	}
	for in := range inodes(rd, leaves) {
		t.meet(in)
		if t.count(in); t.File != nil {
			t.File(in)
		}
	}
	return append(stops, elsewhere...)
}

// enter counts a directory unless that has been done, and adds its next names to stops, with one for the rest below them.
func (t *Tally) enter(rd storage.Reader, at Stop, stops []Stop) []Stop {
	const list = WantRead | WantExec
	dir, ok := loadInode(rd, at.Ino)
	if !ok || dir.Nlink == 0 || at.In != 0 && file.Ino(dir.Parent) != at.In {
		return stops // removed or moved since its name was read
	}
	if t.meet(dir); hasQuota(dir.Settings) {
		t.QuotaDepth = max(t.QuotaDepth, len(dir.Quotas)+1)
	}
	if len(at.After) == 0 {
		t.Sum.Add(file.Tally{Files: 1, Dirs: 1})
	}
	if !may(dir, t.Who, list) || t.Plain && !modesAllow(dir, t.Who, list) {
		t.Sum.Unlisted++
		return stops
	}
	p, first := inoKey(kindDentry, at.Ino, 0), len(stops)
	var d command.DataDentry
	for k, v := range rd.Scan(after(p, dentryKey(at.Ino, at.After))) {
		d.Reset()
		decode("directory entry", v, &d)
		if stops = append(stops, Stop{Ino: file.Ino(d.Ino), In: at.Ino, Leaf: d.Type != file.Dir}); len(stops)-first == tallyNames {
			return slices.Insert(stops, first, Stop{Ino: at.Ino, After: bytes.Clone(k[len(p):])})
		}
	}
	return stops
}

func (t *Tally) meet(in *command.DataInode) {
	if t.Delegated == 0 && t.delegations.Find(in.Delegation) != nil {
		t.Delegated = inoOf(in)
	}
}

// count counts one name of a file that is no directory.
func (t *Tally) count(in *command.DataInode) {
	switch {
	case in.Nlink == 1:
		t.Sum.Add(file.Tally{Files: 1, Bytes: in.Allocated, Size: in.Size})
	case in.Nlink > 1:
		t.Linked = append(t.Linked, file.Linked{Ino: inoOf(in), Names: in.Nlink, Bytes: in.Allocated, Size: in.Size})
	}
}

// inodes yields those of inos that exist, as often as they come; it sorts inos. Files that were made together have numbers near each other, and one
// scan over them costs a fraction of a Get for each, and pushes nothing out of the cache of rows.
func inodes(rd storage.Reader, inos []file.Ino) iter.Seq[*command.DataInode] {
	return func(yield func(*command.DataInode) bool) {
		slices.Sort(inos)
		for len(inos) > 0 {
			n := 1
			for n < len(inos) && inos[n]-inos[n-1] <= nearInodes {
				n++
			}
			run := inos[:n]
			inos = inos[n:]
			if n < scannedInodes {
				for _, ino := range run {
					if in, ok := loadInode(rd, ino); ok && !yield(in) {
						return
					}
				}
				continue
			}
			for k, v := range rd.Scan(storage.Span{Start: inodeKey(run[0]), End: inodeKey(run[n-1] + 1)}) {
				for ; len(run) > 0 && run[0] <= inoIn(k); run = run[1:] {
					if run[0] < inoIn(k) {
						continue
					}
					in := &command.DataInode{}
					if decode("inode", v, in); !yield(in) {
						return
					}
				}
			}
		}
	}
}

package listing

import (
	"context"
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/service"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

const (
	dirPage  = service.DirPage
	firstOff = 2 // "." and ".." come before the entries
)

// A Lister gives the pages of a directory.
type Lister interface {
	List(ctx context.Context, dir file.Ino, after string, limit int) ([]file.Entry, error)
}

// A Dir is an open directory. It holds one page of entries, and the meaning of the offsets that it gave out.
type Dir struct {
	ino    file.Ino
	parent file.Ino
	root   bool // it is the root directory, live or in a snapshot
	by     *request.Opener

	positions positions
	next      uint64       // the offset at which held begins; 0: nothing is held
	held      []file.Entry // fetched, and not yet given to the kernel
	more      bool         // there may be entries after held
	from      string       // no entry before this name is left to give
}

// Open begins a listing of a. known is [Dir.Names] of an earlier one whose offsets the kernel has cached, or nil.
func Open(a file.Attr, root bool, by *request.Opener, known []string) *Dir {
	return &Dir{ino: a.Ino, parent: a.Parent, root: root, by: by, positions: positions{names: known}}
}

// Ino is the directory's number.
func (d *Dir) Ino() file.Ino { return d.ino }

// Opener is who has opened it.
func (d *Dir) Opener() *request.Opener { return d.by }

// Names are those that the latest offsets stand for, in their order. The caller must not change them.
func (d *Dir) Names() []string { return d.positions.names }

// Read fills out from an offset on.
func (d *Dir) Read(ctx context.Context, names Lister, off uint64, out *fuse.DirEntryList) error {
	if off == 0 && !out.AddDirEntry(fuse.DirEntry{Name: ".", Ino: uint64(d.ino), Mode: file.Dir, Off: 1}) {
		return nil
	}
	if off < firstOff {
		d.start("") // rewinddir(3) sees the directory as it is now
		if err := d.fill(ctx, names); err != nil {
			return err
		}
		d.next = d.positions.offset(d.nameAt(0), firstOff)
		if !out.AddDirEntry(fuse.DirEntry{Name: "..", Ino: uint64(max(d.parent, 1)), Mode: file.Dir, Off: d.next}) {
			return nil
		}
	} else if off != d.next {
		if err := d.seek(ctx, names, off); err != nil {
			return err
		}
	}
	for {
		if err := d.fill(ctx, names); err != nil || len(d.held) == 0 {
			return err
		}
		e, next := d.held[0], d.positions.offset(d.nameAt(1), d.next+1)
		if !out.AddDirEntry(fuse.DirEntry{Name: e.Name, Ino: uint64(e.Attr.Ino), Mode: e.Attr.Mode, Off: next}) {
			return nil
		}
		d.advance(next)
	}
}

// start makes the listing go on at the first name that is not before from.
func (d *Dir) start(from string) { d.from, d.held, d.more, d.next = from, nil, true, 0 }

// advance passes the first held entry; next is the offset after it.
func (d *Dir) advance(next uint64) { d.from, d.held, d.next = d.nameAt(1), d.held[1:], next }

// nameAt is the name of held entry i. Just after the last entry it is the lowest name that could follow.
func (d *Dir) nameAt(i int) string {
	switch {
	case i < len(d.held):
		return d.held[i].Name
	case i == 0:
		return d.from
	}
	return d.held[i-1].Name + "\x01"
}

// seek goes to an offset. One that this handle does not remember is reached by counting entries from the nearest one
// that it does, so an offset from another descriptor works as long as the directory has not changed.
func (d *Dir) seek(ctx context.Context, names Lister, off uint64) error {
	from, at := d.positions.nearest(off)
	d.start(from)
	for ; ; at++ {
		if err := d.fill(ctx, names); err != nil {
			return err
		}
		d.positions.offset(d.nameAt(0), at)
		if at == off || len(d.held) == 0 {
			d.next = off
			return nil
		}
		d.advance(0)
	}
}

// fill fetches until two entries are held or there are no more: the offset that goes with an entry names the one
// after it.
func (d *Dir) fill(ctx context.Context, names Lister) error {
	for after := ""; d.more && len(d.held) < 2; {
		if len(d.held) > 0 {
			after = max(after, d.held[0].Name)
		} else {
			after = max(after, nameBefore(d.from))
		}
		page, err := names.List(ctx, d.ino, after, dirPage)
		if err != nil {
			return err
		}
		d.more = len(page) == dirPage
		if d.more {
			after = page[dirPage-1].Name
		}
		for _, e := range page {
			if e.Name >= d.from && (!d.root || e.Name != file.JobsDir) {
				d.held = append(d.held, e)
			}
		}
	}
	return nil
}

// nameBefore gives a string that sorts before name, with no valid name between the two.
func nameBefore(name string) string {
	if name == "" {
		return ""
	}
	last := len(name) - 1
	if name[last] <= 1 {
		return name[:last]
	}
	return name[:last] + string([]byte{name[last] - 1}) + strings.Repeat("\xff", max(0, dc.MaxNameBytes-len(name)))
}

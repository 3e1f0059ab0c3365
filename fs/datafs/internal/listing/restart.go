package listing

import (
	"missingos/fs/datafs/internal/request"
	"missingos/srv/dc/file"
)

// A SavedDir is a Dir for the next daemon.
type SavedDir struct {
	Number        uint64
	Ino, Parent   file.Ino
	By            request.SavedOpener
	Root, Cached  bool     `json:",omitempty"`
	Sparse, Names [][]byte `json:",omitempty"` // see positions
}

// Save describes the Dir of a handle. cached says that the handle may have filled the kernel's cache.
func (d *Dir) Save(number uint64, cached bool) SavedDir {
	return SavedDir{
		Number: number, Ino: d.ino, Parent: d.parent, By: d.by.Describe(), Root: d.root, Cached: cached,
		Sparse: convertNames[[]byte](d.positions.sparse), Names: convertNames[[]byte](d.positions.names),
	}
}

// Resume makes a Dir in which the offsets of a saved one keep their meaning.
func Resume(conn *request.Conn, s SavedDir) *Dir {
	return &Dir{
		ino: s.Ino, parent: s.Parent, root: s.Root, by: conn.ResumeOpener(s.By),
		positions: positions{sparse: convertNames[string](s.Sparse), names: convertNames[string](s.Names)},
	}
}

func convertNames[To, From string | []byte](names []From) (converted []To) {
	for _, name := range names {
		converted = append(converted, To(name))
	}
	return converted
}

package fs

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
)

// A pageDropper opens files by their numbers, so that the kernel drops their pages. datafs.FS is one, and describes the
// method.
type pageDropper interface {
	LookupDropped(
		cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut,
	) (_ fuse.Status, answered bool)
}

// dropNames puts the names of those files into the root. Every connection has that, whatever its grants, and no call
// keeps it locked.
type dropNames struct {
	fuse.RawFileSystem
	dropper pageDropper
}

func withDropNames(tree, data fuse.RawFileSystem) fuse.RawFileSystem {
	if dropper, ok := data.(pageDropper); ok {
		return &dropNames{tree, dropper}
	}
	return tree
}

func (d *dropNames) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if h.NodeId == synth.RootID {
		if st, answered := d.dropper.LookupDropped(cancel, h, name, out); answered {
			return st
		}
	}
	return d.RawFileSystem.Lookup(cancel, h, name, out)
}

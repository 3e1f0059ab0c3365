package fs

import (
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
)

// volumeRoots lets a task's shim find the inodes of its volumes, which it then mounts elsewhere. Each has a name in the
// root that is answered once, before the task runs. The name never has to be looked up again, so neither a change of
// the source's path nor an outage affects the mount.
type volumeRoots struct {
	fuse.RawFileSystem
	data fuse.RawFileSystem

	mu     sync.Mutex
	unused map[string]uint64
}

func newVolumeRoots(tree, data fuse.RawFileSystem, volumes []synth.Volume) *volumeRoots {
	r := &volumeRoots{RawFileSystem: tree, data: data, unused: map[string]uint64{}}
	for _, v := range volumes {
		r.unused[v.Name] = v.Ino
	}
	return r
}

func (r *volumeRoots) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if h.NodeId != synth.RootID {
		return r.RawFileSystem.Lookup(cancel, h, name, out)
	}
	r.mu.Lock()
	ino, found := r.unused[name]
	delete(r.unused, name)
	r.mu.Unlock()
	if !found {
		return r.RawFileSystem.Lookup(cancel, h, name, out)
	}
	in := fuse.GetAttrIn{InHeader: *h}
	in.NodeId = ino
	var attr fuse.AttrOut
	st := r.data.GetAttr(nil, &in, &attr) // not interruptible, since it cannot be repeated
	*out = fuse.EntryOut{NodeId: ino, Generation: 1, Attr: attr.Attr}
	return instead(st, fuse.EIO)
}

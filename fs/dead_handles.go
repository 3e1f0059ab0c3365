package fs

import (
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// deadHandles notices when a task uses a descriptor that an earlier daemon gave out, and that no other can serve: one
// of a snapshot, or of a synthetic file that could not be resumed. Closing it is no use. The files of /dc/data are
// opened again by their own server.
type deadHandles struct {
	fuse.RawFileSystem
	dispatch *dispatch
	below    uint64 // the numbers of this daemon's handles are higher
	used     func()
}

func (d *deadHandles) check(node, fh uint64, st fuse.Status) fuse.Status {
	dead := st == fuse.EBADF || st == fuse.Status(unix.ESTALE)
	if dead && fh < d.below && d.dispatch.of(node) != d.dispatch.data && !d.dispatch.synth.HasHandle(fh) {
		d.used()
	}
	return st
}

func (d *deadHandles) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	result, st := d.RawFileSystem.Read(cancel, in, buf)
	return result, d.check(in.NodeId, in.Fh, st)
}

func (d *deadHandles) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	n, st := d.RawFileSystem.Write(cancel, in, data)
	return n, d.check(in.NodeId, in.Fh, st)
}

func (d *deadHandles) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return d.check(in.NodeId, in.Fh, d.RawFileSystem.Fsync(cancel, in))
}

func (d *deadHandles) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return d.check(in.NodeId, in.Fh, d.RawFileSystem.SetLk(cancel, in))
}

func (d *deadHandles) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return d.check(in.NodeId, in.Fh, d.RawFileSystem.SetLkw(cancel, in))
}

package fs

import (
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
)

// tmpName stands for the name of a file that O_TMPFILE makes.
const tmpName = "(unnamed)"

func (t *tracer) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	c := t.begin("lookup", h, name)
	st := t.endEntry(&c, out, t.RawFileSystem.Lookup(cancel, h, name, out))
	if st == fuse.ENOENT && out.NodeId == 0 && out.EntryTimeout() > 0 {
		return fuse.OK // node 0 is how the protocol says that an absent name may be cached
	}
	return st
}

func (t *tracer) Forget(id, lookups uint64) {
	t.names.forget(id, lookups)
	t.RawFileSystem.Forget(id, lookups)
}

func (t *tracer) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	c := t.beginIO("getattr", &in.InHeader, in.Fh())
	return t.end(&c, t.RawFileSystem.GetAttr(cancel, in, out))
}

func (t *tracer) Statx(cancel <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	c := t.begin("getattr", &in.InHeader, "")
	return t.end(&c, t.RawFileSystem.Statx(cancel, in, out))
}

func (t *tracer) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	c := t.beginIO("setattr", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.SetAttr(cancel, in, out))
}

func (t *tracer) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	c := t.begin("mknod", &in.InHeader, name)
	return t.endEntry(&c, out, t.RawFileSystem.Mknod(cancel, in, name, out))
}

func (t *tracer) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	c := t.begin("mkdir", &in.InHeader, name)
	return t.endEntry(&c, out, t.RawFileSystem.Mkdir(cancel, in, name, out))
}

func (t *tracer) Symlink(
	cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut,
) fuse.Status {
	c := t.begin("symlink", h, name)
	return t.endEntry(&c, out, t.RawFileSystem.Symlink(cancel, h, target, name, out))
}

func (t *tracer) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	c := t.begin("unlink", h, name)
	return t.end(&c, t.RawFileSystem.Unlink(cancel, h, name))
}

func (t *tracer) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	c := t.begin("rmdir", h, name)
	return t.end(&c, t.RawFileSystem.Rmdir(cancel, h, name))
}

func (t *tracer) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	c := t.begin("rename", &in.InHeader, name)
	c.toNode, c.toName = in.Newdir, newName
	st := t.RawFileSystem.Rename(cancel, in, name, newName)
	if st == fuse.OK && c.node&synth.IDBit == 0 {
		t.names.rename(t.names.path(c.node, name), t.names.path(c.toNode, newName), in.Flags&unix.RENAME_EXCHANGE != 0)
	}
	return t.end(&c, st)
}

func (t *tracer) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	c := t.begin("link", &in.InHeader, "")
	c.node, c.toNode, c.toName = in.Oldnodeid, in.NodeId, name
	st := t.end(&c, t.RawFileSystem.Link(cancel, in, name, out))
	if c.start != 0 && st == fuse.OK {
		t.names.learn(c.toNode, name, out)
	}
	return st
}

func (t *tracer) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	c := t.begin("readlink", h, "")
	v, st := t.RawFileSystem.Readlink(cancel, h)
	return v, t.end(&c, st)
}

func (t *tracer) Access(cancel <-chan struct{}, in *fuse.AccessIn) fuse.Status {
	c := t.begin("access", &in.InHeader, "")
	return t.end(&c, t.RawFileSystem.Access(cancel, in))
}

func (t *tracer) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
	c := t.begin("getxattr", h, "")
	v, st := t.RawFileSystem.GetXAttr(cancel, h, name, dst)
	return v, t.end(&c, st)
}

func (t *tracer) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dst []byte) (uint32, fuse.Status) {
	c := t.begin("listxattr", h, "")
	v, st := t.RawFileSystem.ListXAttr(cancel, h, dst)
	return v, t.end(&c, st)
}

func (t *tracer) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, value []byte) fuse.Status {
	c := t.begin("setxattr", &in.InHeader, "")
	return t.end(&c, t.RawFileSystem.SetXAttr(cancel, in, name, value))
}

func (t *tracer) RemoveXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	c := t.begin("removexattr", h, "")
	return t.end(&c, t.RawFileSystem.RemoveXAttr(cancel, h, name))
}

func (t *tracer) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	c := t.begin("create", &in.InHeader, name)
	return t.endCreate(&c, out, t.RawFileSystem.Create(cancel, in, name, out))
}

func (t *tracer) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	c := t.begin("tmpfile", &in.InHeader, tmpName)
	return t.endCreate(&c, out, t.RawFileSystem.Tmpfile(cancel, in, out))
}

func (t *tracer) endCreate(c *call, out *fuse.CreateOut, st fuse.Status) fuse.Status {
	if c.start != 0 && st == fuse.OK {
		t.names.learn(c.node, c.name, &out.EntryOut)
	}
	return t.endOpen(c, out.NodeId, &out.OpenOut, st)
}

func (t *tracer) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	c := t.begin("open", &in.InHeader, "")
	return t.endOpen(&c, c.node, out, t.RawFileSystem.Open(cancel, in, out))
}

func (t *tracer) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	c := t.begin("opendir", &in.InHeader, "")
	return t.endOpen(&c, c.node, out, t.RawFileSystem.OpenDir(cancel, in, out))
}

func (t *tracer) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	c := t.beginIO("read", &in.InHeader, in.Fh)
	data, st := t.RawFileSystem.Read(cancel, in, buf)
	if data != nil {
		c.bytes = uint32(data.Size())
	}
	return data, t.end(&c, st)
}

func (t *tracer) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	c := t.beginIO("write", &in.InHeader, in.Fh)
	c.writeBack = in.WriteFlags&fuse.WRITE_CACHE != 0
	n, st := t.RawFileSystem.Write(cancel, in, data)
	c.bytes = n
	return n, t.end(&c, st)
}

func (t *tracer) Writev(cancel <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	c := t.beginIO("write", &in.InHeader, in.Fh)
	c.writeBack = in.WriteFlags&fuse.WRITE_CACHE != 0
	n, st := t.RawFileSystem.Writev(cancel, in, data)
	if st == fuse.ENOSYS { // go-fuse calls Write instead
		return n, st
	}
	c.bytes = n
	return n, t.end(&c, st)
}

func (t *tracer) CopyFileRange(cancel <-chan struct{}, in *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	c := t.beginIO("copy", &in.InHeader, in.FhIn)
	c.toNode = in.NodeIdOut
	n, st := t.RawFileSystem.CopyFileRange(cancel, in)
	c.bytes = n
	return n, t.end(&c, st)
}

func (t *tracer) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	c := t.beginIO("lseek", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.Lseek(cancel, in, out))
}

func (t *tracer) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	c := t.beginIO("getlk", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.GetLk(cancel, in, out))
}

func (t *tracer) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	c := t.beginIO(lockOp(in), &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.SetLk(cancel, in))
}

func (t *tracer) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	c := t.beginIO(lockOp(in), &in.InHeader, in.Fh)
	c.waits = in.Lk.Typ != unix.F_UNLCK
	return t.end(&c, t.RawFileSystem.SetLkw(cancel, in))
}

func lockOp(in *fuse.LkIn) string {
	if in.Lk.Typ == unix.F_UNLCK {
		return "unlock"
	}
	return "lock"
}

func (t *tracer) Ioctl(
	cancel <-chan struct{}, in *fuse.IoctlIn, inbuf []byte, out *fuse.IoctlOut, outbuf []byte,
) fuse.Status {
	c := t.beginIO("ioctl", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.Ioctl(cancel, in, inbuf, out, outbuf))
}

func (t *tracer) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	c := t.beginIO("flush", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.Flush(cancel, in))
}

func (t *tracer) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	c := t.beginIO("fsync", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.Fsync(cancel, in))
}

func (t *tracer) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	c := t.beginIO("fsyncdir", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.FsyncDir(cancel, in))
}

func (t *tracer) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	c := t.beginIO("fallocate", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.Fallocate(cancel, in))
}

func (t *tracer) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	c := t.beginIO("readdir", &in.InHeader, in.Fh)
	return t.end(&c, t.RawFileSystem.ReadDir(cancel, in, out))
}

func (t *tracer) StatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	c := t.begin("statfs", h, "")
	return t.end(&c, t.RawFileSystem.StatFs(cancel, h, out))
}

func (t *tracer) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	c := t.beginIO("release", &in.InHeader, in.Fh)
	t.RawFileSystem.Release(cancel, in)
	t.endRelease(&c)
}

func (t *tracer) ReleaseDir(in *fuse.ReleaseIn) {
	c := t.beginIO("releasedir", &in.InHeader, in.Fh)
	t.RawFileSystem.ReleaseDir(in)
	t.endRelease(&c)
}

func (t *tracer) endRelease(c *call) {
	c.opened, c.released = t.names.opened(c.node, c.handle, true)
	t.end(c, fuse.OK)
}

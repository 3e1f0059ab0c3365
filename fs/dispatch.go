package fs

import (
	"cmp"
	"maps"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
)

const (
	// DataRoot is the inode number, and node id, of the root directory of the cluster filesystem.
	DataRoot = 2
	dataName = "data"
)

// dispatch hands each request to the server whose file it is about. An ENOSYS would make the kernel never send that
// request again for the whole mount, so one server's "not here" is never let through to spoil the other's; the
// answer that the kernel would have given instead is.
type dispatch struct {
	synth   *synth.Server
	data    fuse.RawFileSystem         // nil: there is no /dc/data
	control func(dir uint64) synth.Dir // nil: its directories have no .dc
	dog     *watchdog
	failed  failures
	root    rootMode
	rootTTL time.Duration // for which the kernel may keep the attributes of the root and the name of data, which never change
}

var _ fuse.RawFileSystem = (*dispatch)(nil)

func isSynthetic(id uint64) bool { return id == synth.RootID || id&synth.IDBit != 0 }

// of is the server of a node id.
func (d *dispatch) of(id uint64) fuse.RawFileSystem {
	if d.data == nil || isSynthetic(id) {
		return d.synth
	}
	if data, ok := d.data.(controlFinder); ok {
		if snapshots, ok := data.SnapshotServer(id); ok {
			return snapshots
		}
	}
	return d.data
}

// instead replaces ENOSYS.
func instead(st, replacement fuse.Status) fuse.Status {
	if st == fuse.ENOSYS {
		return replacement
	}
	return st
}

func (d *dispatch) String() string { return "dc" }

func (d *dispatch) SetDebug(bool) {}

func (d *dispatch) Init(s *fuse.Server) {
	d.synth.Init(s)
	if d.data != nil {
		d.data.Init(s)
	}
}

func (d *dispatch) OnUnmount() {
	d.synth.OnUnmount()
	if d.data != nil {
		d.data.OnUnmount()
	}
}

// Lookup fails once where the kernel would have it fail twice: it takes the failure to look a known name up again as the name's end,
// and looks it up anew, so that a caller would wait for two deadlines when there is no quorum.
func (d *dispatch) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	defer d.dog.end(d.dog.begin(h))
	if d.failed.lately(h.NodeId, name) {
		return fuse.EIO
	}
	start := time.Now()
	st := d.lookup(cancel, h, name, out)
	if st == fuse.EIO && time.Since(start) > slowFailure {
		d.failed.add(h.NodeId, name)
	}
	return st
}

// A controlFinder leads from a synthetic .dc back into the cluster filesystem, or into one of its snapshots.
type controlFinder interface {
	LookupControl(
		cancel <-chan struct{}, h *fuse.InHeader, key, name string, out *fuse.EntryOut,
	) (_ fuse.Status, answered bool)
	SnapshotServer(id uint64) (fuse.RawFileSystem, bool)
}

func (d *dispatch) lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if name == ".dc" && d.control != nil && d.of(h.NodeId) == d.data {
		return d.synth.Enter(cancel, h, d.control(h.NodeId), out)
	}
	if data, ok := d.data.(controlFinder); ok && (name == "trash" || name == "snapshots") {
		if st, answered := data.LookupControl(cancel, h, d.synth.Key(h.NodeId), name, out); answered {
			return st
		}
	}
	if h.NodeId != synth.RootID || name != dataName || d.data == nil {
		return instead(d.of(h.NodeId).Lookup(cancel, h, name, out), fuse.EIO)
	}
	in := fuse.GetAttrIn{InHeader: *h}
	in.NodeId = DataRoot
	var attr fuse.AttrOut
	if st := d.data.GetAttr(cancel, &in, &attr); st != fuse.OK {
		return instead(st, fuse.EIO)
	}
	*out = fuse.EntryOut{NodeId: DataRoot, Attr: attr.Attr}
	out.SetEntryTimeout(d.rootTTL)
	return fuse.OK
}

const (
	slowFailure   = time.Second            // a look-up that failed after that waited for somebody
	failureMemory = 500 * time.Millisecond // how long its failure answers for another
	maxFailures   = 1024
)

// failures remembers look-ups that have just failed by their deadline. The zero value is ready for use.
type failures struct {
	mu    sync.Mutex
	until map[failure]time.Time
}

type failure struct {
	parent uint64
	name   string
}

func (f *failures) lately(parent uint64, name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	until, ok := f.until[failure{parent, name}]
	return ok && time.Now().Before(until)
}

func (f *failures) add(parent uint64, name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(f.until, func(_ failure, until time.Time) bool { return now.After(until) })
	if f.until == nil || len(f.until) >= maxFailures {
		f.until = make(map[failure]time.Time)
	}
	f.until[failure{parent, name}] = now.Add(failureMemory)
}

func (d *dispatch) Forget(id, n uint64) { d.of(id).Forget(id, n) }

func (d *dispatch) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	if in.NodeId == synth.RootID {
		out.SetTimeout(d.rootTTL)
	}
	st := d.of(in.NodeId).GetAttr(cancel, in, out)
	d.root.show(&in.InHeader, &out.Mode, &out.Gid)
	return instead(st, fuse.EIO)
}

func (d *dispatch) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	st := d.of(in.NodeId).SetAttr(cancel, in, out)
	d.root.show(&in.InHeader, &out.Mode, &out.Gid)
	return instead(st, fuse.ENOTSUP)
}

// Statx passes ENOSYS on: the kernel falls back to GetAttr for good, and only a data room without birth times says it.
func (d *dispatch) Statx(cancel <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	st := d.of(in.NodeId).Statx(cancel, in, out)
	mode := uint32(out.Mode)
	d.root.show(&in.InHeader, &mode, &out.Gid)
	out.Mode = uint16(mode)
	return st
}

// mask applies the caller's umask, which the kernel leaves to servers with access control lists, for a server without them.
func (d *dispatch) mask(id uint64, mode *uint32, umask uint32) {
	if d.of(id) == fuse.RawFileSystem(d.synth) {
		*mode &^= umask & 0o777
	}
}

func (d *dispatch) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	d.mask(in.NodeId, &in.Mode, in.Umask)
	return instead(d.of(in.NodeId).Mknod(cancel, in, name, out), fuse.EPERM)
}

func (d *dispatch) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Mkdir(cancel, in, name, out), fuse.EPERM)
}

func (d *dispatch) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	defer d.dog.end(d.dog.begin(h))
	return instead(d.of(h.NodeId).Unlink(cancel, h, name), fuse.EPERM)
}

func (d *dispatch) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	defer d.dog.end(d.dog.begin(h))
	return instead(d.of(h.NodeId).Rmdir(cancel, h, name), fuse.EPERM)
}

func (d *dispatch) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	from := d.of(in.NodeId)
	if from != d.of(in.Newdir) {
		return crossing(from, cancel, &in.InHeader, in.NodeId, name)
	}
	return instead(from.Rename(cancel, in, name, newName), fuse.EINVAL)
}

func (d *dispatch) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	to := d.of(in.NodeId)
	if from := d.of(in.Oldnodeid); from != to {
		return crossing(from, cancel, &in.InHeader, in.Oldnodeid, "")
	}
	return instead(to.Link(cancel, in, name, out), fuse.EPERM)
}

// A lossChecker has files that can lose writes.
type lossChecker interface {
	CheckComplete(cancel <-chan struct{}, h *fuse.InHeader, id uint64, name string) fuse.Status
}

// crossing answers a rename or link into another server's tree. Programs copy the file after EXDEV, so its own server
// may first refuse one that is incomplete.
func crossing(from fuse.RawFileSystem, cancel <-chan struct{}, h *fuse.InHeader, id uint64, name string) fuse.Status {
	data, ok := from.(lossChecker)
	if !ok {
		return fuse.EXDEV
	}
	return cmp.Or(data.CheckComplete(cancel, h, id, name), fuse.EXDEV)
}

func (d *dispatch) Symlink(cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	defer d.dog.end(d.dog.begin(h))
	return instead(d.of(h.NodeId).Symlink(cancel, h, target, name, out), fuse.EPERM)
}

func (d *dispatch) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	defer d.dog.end(d.dog.begin(h))
	target, st := d.of(h.NodeId).Readlink(cancel, h)
	return target, instead(st, fuse.EINVAL)
}

func (d *dispatch) Access(cancel <-chan struct{}, in *fuse.AccessIn) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Access(cancel, in), fuse.OK)
}

func (d *dispatch) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
	defer d.dog.end(d.dog.begin(h))
	n, st := d.of(h.NodeId).GetXAttr(cancel, h, name, dst)
	return n, instead(st, fuse.ENODATA)
}

func (d *dispatch) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dst []byte) (uint32, fuse.Status) {
	defer d.dog.end(d.dog.begin(h))
	n, st := d.of(h.NodeId).ListXAttr(cancel, h, dst)
	return n, instead(st, fuse.OK)
}

func (d *dispatch) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, value []byte) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).SetXAttr(cancel, in, name, value), fuse.ENOTSUP)
}

func (d *dispatch) RemoveXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	defer d.dog.end(d.dog.begin(h))
	return instead(d.of(h.NodeId).RemoveXAttr(cancel, h, name), fuse.ENOTSUP)
}

func (d *dispatch) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	d.mask(in.NodeId, &in.Mode, in.Umask)
	return instead(d.of(in.NodeId).Create(cancel, in, name, out), fuse.EPERM)
}

func (d *dispatch) Tmpfile(cancel <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Tmpfile(cancel, in, out), fuse.ENOTSUP)
}

// AtomicTruncater is a data room whose Open and Create heed O_TRUNC themselves.
type AtomicTruncater interface {
	AtomicTruncate() bool
}

// Open passes O_TRUNC on (the mount asks for FUSE_ATOMIC_O_TRUNC, so that a handle knows it replaces its file), to a data
// room that does not heed it as the truncation that the kernel would have sent.
func (d *dispatch) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	to := d.of(in.NodeId)
	a, ok := to.(AtomicTruncater)
	if to == fuse.RawFileSystem(d.synth) || in.Flags&unix.O_TRUNC == 0 || ok && a.AtomicTruncate() {
		return instead(to.Open(cancel, in, out), fuse.EIO)
	}
	in.Flags &^= unix.O_TRUNC
	if st := to.Open(cancel, in, out); st != fuse.OK {
		return instead(st, fuse.EIO)
	}
	cut := fuse.SetAttrIn{SetAttrInCommon: fuse.SetAttrInCommon{InHeader: in.InHeader, Valid: fuse.FATTR_SIZE}}
	if in.Mode&fuse.OPEN_KILL_SUIDGID != 0 {
		cut.Valid |= fuse.FATTR_KILL_SUIDGID
	}
	var attr fuse.AttrOut
	if st := to.SetAttr(cancel, &cut, &attr); st != fuse.OK {
		to.Release(nil, &fuse.ReleaseIn{InHeader: in.InHeader, Fh: out.Fh, Flags: in.Flags})
		return instead(st, fuse.EIO)
	}
	return fuse.OK
}

func (d *dispatch) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	r, st := d.of(in.NodeId).Read(cancel, in, buf)
	return r, instead(st, fuse.EIO)
}

// Lseek handles SEEK_DATA and SEEK_HOLE; the kernel does the rest.
func (d *dispatch) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Lseek(cancel, in, out), fuse.EINVAL)
}

func (d *dispatch) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).GetLk(cancel, in, out), fuse.Status(unix.ENOLCK))
}

func (d *dispatch) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).SetLk(cancel, in), fuse.Status(unix.ENOLCK))
}

func (d *dispatch) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	defer d.dog.end(d.dog.beginLock(in))
	return instead(d.of(in.NodeId).SetLkw(cancel, in), fuse.Status(unix.ENOLCK))
}

func (d *dispatch) Release(cancel <-chan struct{}, in *fuse.ReleaseIn) {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	d.of(in.NodeId).Release(cancel, in)
}

func (d *dispatch) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	n, st := d.of(in.NodeId).Write(cancel, in, data)
	return n, instead(st, fuse.EIO)
}

// Writev answers ENOSYS to go-fuse, not the kernel, where a server has only Write.
func (d *dispatch) Writev(cancel <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return d.of(in.NodeId).Writev(cancel, in, data)
}

func (d *dispatch) CopyFileRange(cancel <-chan struct{}, in *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	from := d.of(in.NodeId)
	if from != d.of(in.NodeIdOut) {
		return 0, fuse.EXDEV
	}
	n, st := from.CopyFileRange(cancel, in)
	return n, instead(st, fuse.ENOTSUP)
}

func (d *dispatch) Ioctl(cancel <-chan struct{}, in *fuse.IoctlIn, inbuf []byte, out *fuse.IoctlOut, outbuf []byte) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Ioctl(cancel, in, inbuf, out, outbuf), fuse.Status(unix.ENOTTY))
}

func (d *dispatch) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Flush(cancel, in), fuse.OK)
}

func (d *dispatch) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Fsync(cancel, in), fuse.OK)
}

func (d *dispatch) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).Fallocate(cancel, in), fuse.ENOTSUP)
}

func (d *dispatch) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).OpenDir(cancel, in, out), fuse.EIO)
}

func (d *dispatch) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).ReadDir(cancel, in, out), fuse.EIO)
}

func (d *dispatch) ReadDirPlus(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).ReadDirPlus(cancel, in, out), fuse.EIO)
}

func (d *dispatch) ReleaseDir(in *fuse.ReleaseIn) {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	d.of(in.NodeId).ReleaseDir(in)
}

func (d *dispatch) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	defer d.dog.end(d.dog.begin(&in.InHeader))
	return instead(d.of(in.NodeId).FsyncDir(cancel, in), fuse.OK)
}

// StatFs is the cluster filesystem's everywhere, so that `df /dc` tells something.
func (d *dispatch) StatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	defer d.dog.end(d.dog.begin(h))
	if d.synth.QuotaStatFs(cancel, h, out) {
		return fuse.OK
	}
	if d.data == nil {
		return d.synth.StatFs(cancel, h, out)
	}
	in := *h
	if d.of(h.NodeId) != d.data {
		in.NodeId = DataRoot
	}
	if st := d.data.StatFs(cancel, &in, out); st != fuse.ENOSYS {
		return st
	}
	return d.synth.StatFs(cancel, h, out)
}

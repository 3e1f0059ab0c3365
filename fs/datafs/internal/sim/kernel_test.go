package sim

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/file"
)

// Opcodes, from linux/fuse.h.
const (
	opLookup  = 1
	opGetAttr = 3
	opSetAttr = 4
	opOpen    = 14
	opRead    = 15
	opWrite   = 16
	opRelease = 18
	opFsync   = 20
	opFlush   = 25
	opGetLk   = 31
	opSetLk   = 32
	opSetLkw  = 33
)

// A kernel is what Linux has of one file on one FUSE connection. Comments name the functions of Linux that it models.
type kernel struct {
	*connection
	ino  file.Ino
	name string

	// For these times the thread that drops pages gets no processor. Tests change the first during a drop.
	beforeDrop atomic.Int64
	afterDrop  time.Duration

	mu      sync.Mutex // held by the caller of any method but notify and drop, and released while that waits
	changed *sync.Cond

	size        int64
	mtime       time.Time
	attrVersion int // an answer is discarded if this has changed since its request
	attrExpiry  time.Time
	inodeLocked bool
	resizing    bool // FUSE_I_SIZE_UNSTABLE
	truncating  bool // FUSE_NOWRITE

	pages       map[int64]*page // by offset
	mappers     []*descriptor
	drops       int
	writingBack int
	failures    int         // counts the write-backs that have failed
	unreported  fuse.Status // AS_EIO
	sleepers    []*sleeper  // on the futexes in the file
}

// A descriptor is an open file of one process.
type descriptor struct {
	*kernel
	pid, flags   uint32
	fh           uint64
	direct       bool
	failuresSeen int
	toldSize     int64 // by the check before its last read from the pages
}

func (k *kernel) await(done func() bool) {
	for !done() {
		k.changed.Wait()
	}
}

// acquire takes the lock of the inode or of a page.
func (k *kernel) acquire(locked *bool) {
	k.await(func() bool { return !*locked })
	*locked = true
}

func (k *kernel) release(locked *bool) {
	*locked = false
	k.changed.Broadcast()
}

func (k *kernel) header(opcode, pid uint32) fuse.InHeader {
	return fuse.InHeader{Opcode: opcode, NodeId: uint64(k.ino), Caller: fuse.Caller{Pid: pid}}
}

// request lets other threads run before, during and after a call of the daemon.
func (k *kernel) request(send func() fuse.Status) fuse.Status {
	return k.requestThatWaits(func(<-chan struct{}) fuse.Status { return send() })
}

// requestThatWaits is request for a call that a restart may interrupt, and send again.
func (k *kernel) requestThatWaits(send func(interrupt <-chan struct{}) fuse.Status) fuse.Status {
	k.mu.Unlock()
	defer k.mu.Lock()
	k.delays.sleep(100 * time.Microsecond)
	defer k.delays.sleep(100 * time.Microsecond)
	return k.serve(send)
}

// notify is fuse_reverse_inval_inode, without pages.
func (k *kernel) notify() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.expireAttr()
}

func (k *kernel) expireAttr() { k.attrVersion, k.attrExpiry = k.attrVersion+1, time.Time{} }

// takeAttr is fuse_change_attributes.
func (k *kernel) takeAttr(a *fuse.Attr, valid time.Duration, version int) {
	if k.attrVersion != version || k.resizing {
		return
	}
	resized, modified := k.size != int64(a.Size), !k.mtime.Equal(a.ModTime())
	k.size, k.mtime = int64(a.Size), a.ModTime()
	k.attrVersion, k.attrExpiry = version+1, time.Now().Add(valid)
	if resized {
		k.truncatePages(k.size)
	}
	if resized || modified {
		k.invalidate(0, file.MaxFileBytes)
	}
}

// stat is fuse_update_get_attr. fh may be 0.
func (k *kernel) stat(pid uint32, fh uint64) (size int64, _ fuse.Status) {
	if time.Now().Before(k.attrExpiry) {
		return k.size, fuse.OK
	}
	in, out, version := fuse.GetAttrIn{InHeader: k.header(opGetAttr, pid), Fh_: fh}, fuse.AttrOut{}, k.attrVersion
	if fh != 0 {
		in.Flags_ = fuse.FUSE_GETATTR_FH
	}
	st := k.request(func() fuse.Status { return k.fs.GetAttr(nil, &in, &out) })
	if st.Ok() {
		k.takeAttr(&out.Attr, out.Timeout(), version)
	}
	return int64(out.Size), st
}

// open is fuse_permission and fuse_open.
func (k *kernel) open(pid, flags uint32) (*descriptor, fuse.Status) {
	if _, st := k.stat(pid, 0); !st.Ok() {
		return nil, st
	}
	in, out, failures := fuse.OpenIn{InHeader: k.header(opOpen, pid), Flags: flags}, fuse.OpenOut{}, k.failures
	if st := k.request(func() fuse.Status { return k.fs.Open(nil, &in, &out) }); !st.Ok() {
		return nil, st
	}
	if out.OpenFlags&fuse.FOPEN_KEEP_CACHE == 0 {
		k.invalidate(0, file.MaxFileBytes)
	}
	return &descriptor{k, pid, flags, out.Fh, out.OpenFlags&fuse.FOPEN_DIRECT_IO != 0, failures, 0}, fuse.OK
}

// drop is the open by which the daemon has the pages dropped. It then wakes the waiters of some futexes.
func (k *kernel) drop(thread uint32, name string, futexes []int) (st fuse.Status) {
	time.Sleep(time.Duration(k.beforeDrop.Load()))
	defer time.Sleep(k.afterDrop)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.drops++
	began := time.Now()
	defer func() { k.history.note(k.name, "drop in %v: size %d, %v", time.Since(began), k.size/cellBytes, st) }()
	in, out, version := k.header(opLookup, thread), fuse.EntryOut{}, k.attrVersion
	st = k.request(func() fuse.Status {
		st, _ := k.fs.LookupDropped(nil, &in, name, &out)
		return st
	})
	if !st.Ok() {
		return st
	}
	k.takeAttr(&out.Attr, out.AttrTimeout(), version)
	d, st := k.open(thread, unix.O_RDONLY)
	for i := 0; st.Ok() && i < len(futexes); i++ {
		st = d.futexWake(int64(futexes[i]), math.MaxInt)
	}
	return st
}

func (d *descriptor) sendRead(off, length int64, flags uint32) (data []byte, _ fuse.Status) {
	in := fuse.ReadIn{
		InHeader: d.header(opRead, d.pid), Fh: d.fh, Offset: uint64(off), Size: uint32(length),
		ReadFlags: flags, Flags: d.flags,
	}
	st := d.requestThatWaits(func(interrupt <-chan struct{}) fuse.Status {
		in := in // the daemon may change it
		result, st := d.fs.Read(interrupt, &in, make([]byte, length))
		if st.Ok() {
			data, st = result.Bytes(nil)
		}
		return st
	})
	return data, st
}

func (d *descriptor) sendWrite(off int64, data []byte, flags uint32) fuse.Status {
	in := fuse.WriteIn{
		InHeader: d.header(opWrite, d.pid), Fh: d.fh, Offset: uint64(off), Size: uint32(len(data)),
		WriteFlags: flags, Flags: d.flags,
	}
	interrupt := make(chan struct{})
	if flags == fuse.WRITE_CACHE {
		in.Pid, in.Flags = 0, 0
	} else if fault, _ := d.links[d.node].state(); fault == signals {
		defer time.AfterFunc(d.delays.upTo(3*time.Millisecond), func() { close(interrupt) }).Stop()
	}
	return d.request(func() fuse.Status {
		_, st := d.fs.Write(interrupt, &in, data)
		return st
	})
}

// read is fuse_file_read_iter, from the beginning of the file.
func (d *descriptor) read(length int64) (data []byte, st fuse.Status) {
	if d.direct {
		if st := d.writeAndWait(0, file.MaxFileBytes); !st.Ok() {
			return nil, st
		}
		return d.sendRead(0, length, fuse.READ_LOCKOWNER)
	}
	if d.toldSize, st = d.stat(d.pid, d.fh); !st.Ok() {
		return nil, st
	}
	return d.readPages(length)
}

// splice is filemap_splice_read, which checks no attributes.
func (d *descriptor) splice(length int64) ([]byte, fuse.Status) {
	d.toldSize = d.size
	return d.readPages(length)
}

func (d *descriptor) readPages(length int64) (data []byte, _ fuse.Status) {
	for off := int64(0); off < min(d.size, length) && off == int64(len(data)); off += pageBytes {
		p, st := d.fill(off)
		if !st.Ok() {
			return nil, st
		}
		data = append(data, p.data[:max(0, min(pageBytes, d.size-off))]...)
	}
	return data, fuse.OK
}

// write is fuse_file_write_iter.
func (d *descriptor) write(off int64, data []byte) (st fuse.Status) {
	d.acquire(&d.inodeLocked)
	defer d.release(&d.inodeLocked)
	if d.flags&unix.O_APPEND != 0 {
		off = d.size
	}
	end := off + int64(len(data))
	if !d.direct {
		d.resizing = end > d.size
		end, st = d.writeThrough(off, data)
		d.resizing = false
	} else if st = d.writeAndWait(off, end); st.Ok() {
		d.invalidate(off, end)
		st = d.sendWrite(off, data, fuse.WRITE_LOCKOWNER)
	}
	if st.Ok() || !d.direct && end > off {
		d.size = max(d.size, end)
	}
	d.expireAttr()
	return st
}

// truncate is fuse_do_setattr.
func (d *descriptor) truncate(size int64) fuse.Status {
	d.acquire(&d.inodeLocked)
	defer d.release(&d.inodeLocked)
	d.acquire(&d.truncating)
	d.await(func() bool { return d.writingBack == 0 })
	d.resizing = true
	defer func() { d.resizing = false }()
	in, out := fuse.SetAttrIn{}, fuse.AttrOut{}
	in.InHeader = d.header(opSetAttr, d.pid)
	in.Valid, in.Fh, in.Size = fuse.FATTR_SIZE|fuse.FATTR_FH, d.fh, uint64(size)
	st := d.request(func() fuse.Status { return d.fs.SetAttr(nil, &in, &out) })
	d.release(&d.truncating)
	if !st.Ok() {
		return st
	}
	d.expireAttr()
	if d.mtime = out.ModTime(); d.size != int64(out.Size) {
		d.size = int64(out.Size)
		d.truncatePages(d.size)
		d.invalidate(0, file.MaxFileBytes)
	}
	return fuse.OK
}

// fsync is fuse_fsync, which msync calls too.
func (d *descriptor) fsync() fuse.Status {
	d.acquire(&d.inodeLocked)
	defer d.release(&d.inodeLocked)
	_ = d.writeAndWait(0, file.MaxFileBytes) // each descriptor has its own count
	if d.failuresSeen != d.failures {
		d.failuresSeen = d.failures
		return fuse.EIO
	}
	in := fuse.FsyncIn{InHeader: d.header(opFsync, d.pid), Fh: d.fh}
	return d.request(func() fuse.Status { return d.fs.Fsync(nil, &in) })
}

// setLock is fuse_setlk for the whole file. It does not wait for a holder.
func (d *descriptor) setLock(kind uint32) fuse.Status {
	in := fuse.LkIn{InHeader: d.header(opSetLk, d.pid), Fh: d.fh, Owner: uint64(d.pid), LkFlags: d.plan.lockFlags}
	in.Lk = fuse.FileLock{End: file.LockEnd, Typ: kind, Pid: d.pid}
	return d.request(func() fuse.Status { return d.fs.SetLk(nil, &in) })
}

// lockByte is fuse_setlk for one byte.
func (d *descriptor) lockByte(opcode, kind uint32, at uint64) fuse.Status {
	in := d.lockRequest(opcode, kind, at)
	return d.requestThatWaits(func(interrupt <-chan struct{}) fuse.Status {
		if opcode == opSetLkw {
			return d.fs.SetLkw(interrupt, &in)
		}
		return d.fs.SetLk(interrupt, &in)
	})
}

// testByte is fuse_getlk. It gives the kind of the lock that is in the way of an exclusive one.
func (d *descriptor) testByte(at uint64) (kind uint32, _ fuse.Status) {
	in, out := d.lockRequest(opGetLk, unix.F_WRLCK, at), fuse.LkOut{}
	st := d.requestThatWaits(func(interrupt <-chan struct{}) fuse.Status { return d.fs.GetLk(interrupt, &in, &out) })
	return out.Lk.Typ, st
}

func (d *descriptor) lockRequest(opcode, kind uint32, at uint64) fuse.LkIn {
	lock := fuse.FileLock{Start: at, End: at, Typ: kind, Pid: d.pid}
	return fuse.LkIn{InHeader: d.header(opcode, d.pid), Fh: d.fh, Owner: uint64(d.pid), Lk: lock}
}

// close is munmap, fuse_flush and fuse_release. It does not wait for the last.
func (d *descriptor) close() fuse.Status {
	st := d.writeAndWait(0, file.MaxFileBytes)
	if i := slices.Index(d.mappers, d); i >= 0 {
		d.mappers = slices.Delete(d.mappers, i, i+1)
		d.showMapping(d.pid, d.ino, "")
		d.await(func() bool { return d.writingBack == 0 }) // one may use this handle
	}
	if st = cmp.Or(st, d.takeError()); st.Ok() {
		in := fuse.FlushIn{InHeader: d.header(opFlush, d.pid), Fh: d.fh, LockOwner: uint64(d.pid)}
		st = d.request(func() fuse.Status { return d.fs.Flush(nil, &in) })
	}
	d.running.Go(func() {
		d.delays.sleep(time.Millisecond)
		d.serve(func(<-chan struct{}) fuse.Status {
			d.fs.Release(nil, &fuse.ReleaseIn{InHeader: d.header(opRelease, 0), Fh: d.fh})
			return fuse.OK
		})
	})
	return st
}

package synth

import (
	"context"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const fileOpenFlags = fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES

// Open implements fuse.RawFileSystem.
func (s *Server) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	at, st := s.target(&in.InHeader, in.NodeId)
	if st != fuse.OK {
		return st
	}
	n := at.Node
	f, ok := n.(File)
	if !ok {
		return fuse.Status(unix.EISDIR)
	}
	ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	by, err := s.mayOpen(ctx, at, in.Flags)
	if err != nil {
		return s.door.Status(ctx, err)
	}
	user := s.admit(ctx, in, n)
	if user == nil {
		return fuse.Status(unix.ESTALE)
	}
	h, err := openAndTruncate(ctx, f, in.Flags)
	if err != nil {
		user.release()
		return s.door.Status(ctx, err)
	}
	user.setHandle(h)
	if in.Flags&unix.O_TRUNC == 0 { // or the kernel is about to set the size, and the first write raises it
		s.raise(in.NodeId, user.inode)
	}
	o := newOpen(h, by, in.NodeId, n.Key(), &in.InHeader, in.Flags)
	o.user = user
	s.opened(o, out)
	return fuse.OK
}

func openAndTruncate(ctx context.Context, f File, flags uint32) (Handle, error) {
	h, err := f.Open(ctx, flags)
	if err != nil {
		return nil, err
	}
	_, heeds := h.(Resizer)
	if t, ok := f.(Truncater); ok && !heeds && flags&unix.O_TRUNC != 0 { // FUSE_ATOMIC_O_TRUNC: no SETATTR follows
		if err := t.Truncate(ctx, 0, h); err != nil {
			h.Release()
			return nil, err
		}
	}
	return h, nil
}

// opened tells the kernel of a handle. Direct I/O keeps reads fresh whatever size the kernel believes; a stream has no positions either.
func (s *Server) opened(o *open, out *fuse.OpenOut) {
	s.addHandle(o)
	s.record(o)
	*out = fuse.OpenOut{Fh: o.number, OpenFlags: fileOpenFlags}
	if o.stream && o.replay == nil && !ownsOffsets(o.h) {
		out.OpenFlags |= fuse.FOPEN_NONSEEKABLE | fuse.FOPEN_STREAM
	}
}

// Read implements fuse.RawFileSystem. A read of a stream may block for ever.
func (s *Server) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	o, st := s.openFile(cancel, &in.InHeader, in.Fh)
	if st != fuse.OK {
		return nil, st
	}
	defer s.record(o)
	r, ok := o.h.(Reader)
	if !ok {
		return nil, fuse.EINVAL
	}
	timeout := dc.OpTimeout
	if o.stream {
		timeout = 0
	}
	ctx, done, err := o.by.Context(cancel, &in.InHeader, timeout)
	defer done()
	if err != nil {
		return nil, s.door.Status(ctx, err)
	}
	buf = buf[:min(len(buf), int(in.Size))]
	if s.kernel != nil && o.isCopy(in) {
		n, st := s.readPages(ctx, o, r, in, buf)
		if st != fuse.OK {
			return nil, st
		}
		return fuse.ReadResultData(buf[:n]), fuse.OK
	}
	o.user.read(&in.InHeader)
	s.raise(o.node, o.user.inode)
	n, err := s.read(ctx, o, r, in, buf)
	if err != nil {
		return nil, s.door.Status(ctx, err)
	}
	return fuse.ReadResultData(buf[:n]), fuse.OK
}

// read answers read(2).
func (s *Server) read(ctx context.Context, o *open, r Reader, in *fuse.ReadIn, dst []byte) (n int, err error) {
	if o.stream {
		unblock, err := s.door.block("read")
		if err != nil {
			return 0, err
		}
		defer unblock()
		atOnce := s.readsAtOnce(o, in.Flags)
		if atOnce {
			ctx = withNonBlocking(ctx)
		}
		o.poll.pause()
		defer func() { o.poll.resume(s.kernel, atOnce && n > 0) }()
	}
	if o.replay != nil {
		r = o.replay
	}
	return r.Read(ctx, dst, int64(in.Offset))
}

// Write implements fuse.RawFileSystem.
func (s *Server) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	o, st := s.openFile(cancel, &in.InHeader, in.Fh)
	if st != fuse.OK {
		return 0, st
	}
	defer s.record(o)
	w, ok := o.h.(Writer)
	if !ok {
		return 0, fuse.EINVAL
	}
	ctx, done, err := o.by.Context(cancel, &in.InHeader, writeTimeout(o.h, data))
	defer done()
	if err != nil {
		return 0, s.door.Status(ctx, err)
	}
	if o.nonBlocking {
		ctx = withNonBlocking(ctx)
	}
	if _, ok := w.(*ctlHandle); ok {
		ctx = context.WithValue(ctx, ctlNodeKey{}, in.NodeId)
	}
	if _, duplex := o.h.(duplexStream); o.stream && !duplex {
		o.poll.pause()
		defer o.poll.resume(s.kernel, false)
	}
	n, err := w.Write(o.fenced(ctx), data, int64(in.Offset))
	if err != nil {
		return 0, s.door.Status(ctx, err)
	}
	if o.replay != nil {
		o.replay.reset()
	}
	o.user.write(&in.InHeader, int64(in.Offset)+int64(n))
	s.raise(o.node, o.user.inode)
	if p, ok := w.(pauser); ok && p.awaitsPause() {
		s.noteSettling(o)
	}
	return uint32(n), fuse.OK
}

// Flush implements fuse.RawFileSystem: a descriptor of the file was closed, by anybody who had it. Nothing interrupts it.
func (s *Server) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	if s.lostHarmlessly(in.Fh) {
		return fuse.OK
	}
	o, st := s.openFile(nil, &in.InHeader, in.Fh)
	if st != fuse.OK {
		return st
	}
	defer s.record(o)
	o.user.flush(&in.InHeader)
	ctx, done, refused := o.by.Context(nil, &in.InHeader, dc.OpTimeout)
	defer done()
	if refused != nil {
		s.unlockOwner(dc.WithPrincipal(ctx, dc.System(s.door.node)), o, in.LockOwner)
		if _, commits := o.h.(Flusher); commits && o.writes {
			return s.door.Status(ctx, refused)
		}
		return fuse.OK
	}
	defer s.unlockOwner(ctx, o, in.LockOwner) // the next holder must find what the flush commits
	f, ok := o.h.(Flusher)
	if !ok {
		return fuse.OK
	}
	if err := f.Flush(o.fenced(ctx)); err != nil {
		return s.door.Status(ctx, err)
	}
	s.noteSettling(o)
	return fuse.OK
}

// Release implements fuse.RawFileSystem: nobody has the file open through this handle any more.
func (s *Server) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	s.awaitResumed(nil, in.Fh)
	s.abandonCreation(in.Fh)
	s.records.Remove(in.Fh)
	s.records.Remove(in.Fh | pollRecordBit)
	o, ok := s.handle(in.Fh)
	if !ok {
		s.forgetLost(in.Fh)
		return
	}
	o.user.release()
	o.poll.pause()
	if c, ok := o.h.(Closer); ok {
		// A release names no caller; an error is the opener's.
		ctx, done, refused := o.by.Context(nil, &in.InHeader, dc.OpTimeout)
		ctx = context.WithValue(ctx, visitKey{}, visit{door: s.door, uid: o.uid, pid: o.opener})
		if refused == nil { // otherwise the last flush has reported it
			Report(ctx, c.Close(o.fenced(ctx)))
		}
		done()
	}
	if in.ReleaseFlags&fuse.FUSE_RELEASE_FLOCK_UNLOCK != 0 {
		ctx, done := o.by.Cleanup(&in.InHeader)
		s.completeWrites(ctx, o)
		if err := s.unlockFile(ctx, o, in.LockOwner); err != nil {
			Report(ctx, err)
		}
		done()
	}
	s.mu.Lock()
	delete(s.handles, in.Fh)
	s.completers.remove(in.Fh, o)
	s.held.remove(o)
	if o.deferred {
		s.retireIDLocked(o.node)
	}
	s.mu.Unlock()
	o.released.Store(true)
	o.h.Release()
}

// Fsync implements fuse.RawFileSystem: what write(2) returned for is durable already, unless the handle is a [Syncer].
func (s *Server) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	o, st := s.openFile(cancel, &in.InHeader, in.Fh)
	if st != fuse.OK {
		return st
	}
	syncer, ok := o.h.(Syncer)
	if !ok {
		return fuse.OK
	}
	ctx, done, err := o.by.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	if err != nil {
		return s.door.Status(ctx, err)
	}
	return s.door.Status(ctx, syncer.Sync(o.fenced(ctx)))
}

// Lseek implements fuse.RawFileSystem for SEEK_DATA and SEEK_HOLE: a synthetic file is data without holes.
func (s *Server) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	var a fuse.AttrOut
	if st := s.attr(ctx, &in.InHeader, &a, stat); st != fuse.OK {
		return st
	}
	switch {
	case in.Offset >= a.Size:
		return fuse.Status(unix.ENXIO)
	case in.Whence == unix.SEEK_DATA:
		out.Offset = in.Offset
	default:
		out.Offset = a.Size
	}
	return fuse.OK
}

// Fallocate, CopyFileRange and Ioctl implement fuse.RawFileSystem. They answer as a file system that has them not for these
// files; ENOSYS would make the kernel stop asking for the whole mount.
func (s *Server) Fallocate(<-chan struct{}, *fuse.FallocateIn) fuse.Status { return fuse.ENOTSUP }

// CopyFileRange implements fuse.RawFileSystem.
func (s *Server) CopyFileRange(<-chan struct{}, *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	return 0, fuse.ENOTSUP
}

// Ioctl implements fuse.RawFileSystem.
func (s *Server) Ioctl(<-chan struct{}, *fuse.IoctlIn, []byte, *fuse.IoctlOut, []byte) fuse.Status {
	return fuse.Status(unix.ENOTTY)
}

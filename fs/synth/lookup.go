package synth

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

// Lookup implements fuse.RawFileSystem.
func (s *Server) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	d, at, st := s.dir(h, h.NodeId)
	if st != fuse.OK {
		return st
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	if err := fits(ctx, d, name); err != nil {
		return s.door.Status(ctx, err)
	}
	if err := s.mayLookUp(ctx, at, name); err != nil {
		return s.door.Status(ctx, err)
	}
	s.settle(ctx, d.Key())
	named := func(c *creation) bool { return c.in.NodeId == h.NodeId && c.name == name }
	if err := s.awaitCreations(ctx, named); err != nil {
		return s.door.Status(ctx, err)
	}
	n, err := d.Lookup(ctx, name)
	if err != nil {
		if dc.KindOf(err) == dc.NotFound {
			return fuse.ENOENT // every look-up of a name that may not exist ends here: no news
		}
		return s.door.Status(ctx, err)
	}
	if st = s.entry(ctx, h, n, at.child(name), out); st == fuse.OK && out.AttrTimeout() > 0 {
		s.keepName(ctx, at, out)
	}
	return st
}

// Enter answers a look-up in a directory of another server with n. The policy for n's path is left to its service.
func (s *Server) Enter(cancel <-chan struct{}, h *fuse.InHeader, n Node, out *fuse.EntryOut) fuse.Status {
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	return s.entry(ctx, h, n, place{path: room(n.Key()), unknown: true, route: &route{data: h.NodeId}}, out)
}

// fits says whether a directory's entry can have a name; the error names the limit and not the whole name.
func fits(ctx context.Context, d Dir, name string) error {
	if len(name) <= dc.MaxNameBytes {
		return nil
	}
	return dc.Errorf(dc.NameTooLong, "name", pathIn(ctx, d, strings.ToValidUTF8(name[:32], "")+"..."),
		"a name of %d bytes exceeds the limit of %d (MaxNameBytes)", len(name), dc.MaxNameBytes)
}

// entry tells the kernel of a node.
func (s *Server) entry(ctx context.Context, h *fuse.InHeader, n Node, at place, out *fuse.EntryOut) fuse.Status {
	a, err := attrOf(ctx, target{n, at}, Node.Attr)
	if err != nil {
		if dc.KindOf(err) == dc.NotFound {
			return fuse.ENOENT
		}
		return s.door.Status(ctx, err)
	}
	*out = fuse.EntryOut{}
	s.fill(&out.Attr, n.Key(), a)
	out.NodeId = s.rememberFile(n, at, &out.Attr, h)
	out.SetAttrTimeout(a.ttl())
	return fuse.OK
}

func (s *Server) fill(out *fuse.Attr, key string, a Attr) {
	t := a.ModTime
	if t.IsZero() {
		t = s.started
	}
	sec, nsec := uint64(t.Unix()), uint32(t.Nanosecond())
	*out = fuse.Attr{
		Ino: inode(key), Mode: a.Mode & 0o7777, Nlink: a.Nlink, Blksize: cmp.Or(a.IOBytes, preferredIOBytes),
		Atime: sec, Mtime: sec, Ctime: sec, Atimensec: nsec, Mtimensec: nsec, Ctimensec: nsec,
	}
	out.Uid, out.Gid = a.UID, a.GID
	out.Ino += uint64(a.Generation)
	if a.IsDir {
		out.Mode |= unix.S_IFDIR
		out.Nlink = max(out.Nlink, 2)
		return
	}
	if a.Target != "" {
		out.Mode, out.Nlink, out.Size = out.Mode|unix.S_IFLNK, 1, uint64(len(a.Target))
		return
	}
	out.Mode |= unix.S_IFREG
	out.Nlink = max(out.Nlink, 1)
	out.Size = uint64(a.Size)
	out.Blocks = (out.Size + 511) / 512
}

// GetAttr implements fuse.RawFileSystem.
func (s *Server) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	if st := s.outcome(cancel, &in.InHeader, in.NodeId); st != fuse.OK {
		return st
	}
	ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	s.observeCheck(ctx, &in.InHeader)
	st := s.attr(ctx, &in.InHeader, out, stat)
	seeks := in.Flags()&fuse.FUSE_GETATTR_FH != 0 // only SEEK_END names its handle
	if st == fuse.OK {
		s.showAttr(ctx, &in.InHeader, &out.Attr, seeks)
	}
	if seeks {
		if o, ok := s.handle(in.Fh()); ok && o.replay != nil {
			o.replay.seekEnd()
		}
	}
	return st
}

func stat(n Node, ctx context.Context) (Attr, error) {
	if s, ok := n.(Stater); ok {
		return s.Stat(ctx)
	}
	return n.Attr(ctx)
}

func (s *Server) attr(
	ctx context.Context, h *fuse.InHeader, out *fuse.AttrOut, get func(Node, context.Context) (Attr, error),
) fuse.Status {
	t, st := s.target(h, h.NodeId)
	if st != fuse.OK {
		return st
	}
	a, err := attrOf(ctx, t, get)
	if err != nil {
		return s.door.Status(ctx, err)
	}
	s.fill(&out.Attr, t.Key(), a)
	if a.content != nil {
		s.showContent(h, *a.content)
	}
	if ttl := a.ttl(); ttl > 0 { // the mount has set that of the root
		out.SetTimeout(ttl)
	}
	return fuse.OK
}

// attrOf shows the top directory of each tree also to a caller without a login, so that `ls -l /dc` works.
func attrOf(ctx context.Context, t target, get func(Node, context.Context) (Attr, error)) (Attr, error) {
	if p, _ := dc.PrincipalOf(ctx); anonymous(p) && !t.unknown && !strings.Contains(t.path, "/") {
		a, err := get(t.Node, AsNode(ctx))
		if dc.KindOf(err) == dc.Denied { // on a worker
			return Attr{IsDir: true, Mode: 0o755}, nil
		}
		return a, err
	}
	return get(t.Node, ctx)
}

// Statx implements fuse.RawFileSystem. There is no birth time.
func (s *Server) Statx(cancel <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	var a fuse.AttrOut
	if st := s.attr(ctx, &in.InHeader, &a, stat); st != fuse.OK {
		return st
	}
	s.showAttr(ctx, &in.InHeader, &a.Attr, false)
	when := fuse.SxTime{Sec: a.Mtime, Nsec: a.Mtimensec}
	out.Statx = fuse.Statx{
		Mask: unix.STATX_BASIC_STATS, Blksize: a.Blksize, Nlink: a.Nlink, Uid: a.Uid, Gid: a.Gid, Mode: uint16(a.Mode),
		Ino: a.Ino, Size: a.Size, Blocks: a.Blocks, Atime: when, Mtime: when, Ctime: when,
	}
	return fuse.OK
}

// SetAttr implements fuse.RawFileSystem: truncation, and for an [Attrser] modes, owners and times.
func (s *Server) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	t, st := s.target(&in.InHeader, in.NodeId)
	if st != fuse.OK {
		return st
	}
	if fh, ok := in.GetFh(); ok {
		o, st := s.openFile(cancel, &in.InHeader, fh)
		if st != fuse.OK {
			return st
		}
		defer s.record(o)
	}
	ctx, done, err := s.beginSetAttr(cancel, t, in)
	defer done()
	if err == nil {
		err = s.setAttr(ctx, t.Node, in)
	}
	if err != nil {
		return s.door.Status(ctx, err)
	}
	if st = s.attr(ctx, &in.InHeader, out, Node.Attr); st == fuse.OK {
		k, _ := s.inodeOf(in.NodeId)
		s.noteSetAttr(k, &in.InHeader, stampOf(&out.Attr))
	}
	return st
}

// beginSetAttr checks ftruncate(2) as a write through its descriptor, and all else by the node's path.
func (s *Server) beginSetAttr(
	cancel <-chan struct{}, t target, in *fuse.SetAttrIn,
) (context.Context, context.CancelFunc, error) {
	if fh, ok := in.GetFh(); ok && in.Valid&fuse.FATTR_SIZE != 0 {
		if o, ok := s.handle(fh); ok {
			return o.by.Context(cancel, &in.InHeader, dc.OpTimeout)
		}
	}
	ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
	return ctx, done, s.maySetAttr(ctx, t, in.Valid)
}

func (s *Server) setAttr(ctx context.Context, n Node, in *fuse.SetAttrIn) error {
	if size, ok := in.GetSize(); ok {
		var h Handle
		if fh, ok := in.GetFh(); ok {
			if o, ok := s.handle(fh); ok {
				// The time that comes along is the descriptor's change too; see ByPath.
				h, ctx = o.h, context.WithValue(o.fenced(ctx), descriptorKey{}, true)
			}
		}
		if r, ok := h.(Resizer); ok {
			if err := r.Resize(ctx, int64(size)); err != nil {
				return err
			}
		} else if t, ok := n.(Truncater); ok {
			if err := t.Truncate(ctx, int64(size), h); err != nil {
				return err
			}
		} else if _, ok := n.(File); !ok {
			return dc.Errorf(dc.Invalid, "truncate", PathOf(ctx, n.Key()), "not a file that can be written")
		}
	}
	var mode, uid, gid *uint32
	var mtime *time.Time
	if m, ok := in.GetMode(); ok {
		mode = &m
	}
	if u, ok := in.GetUID(); ok {
		uid = &u
	}
	if g, ok := in.GetGID(); ok {
		gid = &g
	}
	if t, ok := in.GetMTime(); ok {
		mtime = &t
	}
	if mode == nil && uid == nil && gid == nil && mtime == nil {
		return nil
	}
	if a, ok := n.(Attrser); ok {
		if gid != nil {
			ctx = WithGroups(ctx)
		}
		return a.SetAttr(ctx, mode, uid, gid, mtime)
	}
	now := in.Valid&fuse.FATTR_MTIME_NOW != 0
	if mode == nil && uid == nil && gid == nil && (now || in.Valid&fuse.FATTR_SIZE != 0) {
		return nil // touch(1), and the time that comes along with a truncation
	}
	if s.isCopyingTo(in.Pid, n.Key()) {
		return nil
	}
	return dc.Errorf(dc.NotOwner, "setattr", PathOf(ctx, n.Key()), "this file's mode, owner and times cannot be set")
}

// isCopyingTo tells whether a thread has opened the file with a key in order to replace it. The copy functions of Node
// and Rust set the target's mode before they write, and would leave a document empty if that failed.
func (s *Server) isCopyingTo(thread uint32, key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.handles {
		if o.key == key && o.opener == thread && thread != 0 && o.flags&(unix.O_ACCMODE|unix.O_APPEND) == unix.O_WRONLY {
			return true
		}
	}
	return false
}

// Access implements fuse.RawFileSystem; the kernel itself checks modes.
func (s *Server) Access(<-chan struct{}, *fuse.AccessIn) fuse.Status { return fuse.OK }

// Readlink implements fuse.RawFileSystem.
func (s *Server) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	t, st := s.target(h, h.NodeId)
	if st != fuse.OK {
		return nil, st
	}
	ctx, done := s.door.Context(cancel, h, dc.OpTimeout)
	defer done()
	a, err := attrOf(ctx, t, Node.Attr)
	if err == nil && a.Target == "" {
		return nil, fuse.EINVAL
	}
	return []byte(a.Target), s.door.Status(ctx, err)
}

// StatFs implements fuse.RawFileSystem: synthetic files take no space.
func (s *Server) StatFs(_ <-chan struct{}, _ *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	*out = fuse.StatfsOut{Bsize: 4096, Frsize: 4096, NameLen: dc.MaxNameBytes}
	return fuse.OK
}

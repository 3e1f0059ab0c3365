package synth

import (
	"context"
	"maps"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/fs/synth/internal/copies"
	"missingos/srv/dc"
)

const (
	pageBytes = 4 * dc.KiB // or a multiple of it
	// spliceBytes is the most that copy_file_range(2) reads at a time.
	spliceBytes = 16 * pageBytes
)

// A WholeReader is a [Reader] of a small content that is replaced as a whole. sendfile(2) and its like get one version
// of it, or EINVAL, upon which programs fall back to read(2). Other files must only grow.
type WholeReader interface {
	// Content returns the present version, which the caller does not change. It has no effect on later reads. It fails
	// with dc.Invalid if they would go on in another version.
	Content(ctx context.Context) ([]byte, error)
}

// A statTarget is a handle that is told the content whose size fstat(2) has shown, before its first read.
type statTarget interface {
	noteStat(content []byte)
}

// A readForgetter is a [WholeReader] whose Content can be freed from what it has read and been shown.
type readForgetter interface {
	ForgetReads()
}

// A repeatedOpen has been answered with ESTALE, upon which the kernel looks the file up and opens it once more.
type repeatedOpen struct {
	key string
	at  time.Time
}

// inodeOf returns the state of a node id, and whether all lookups of its file return that id.
func (s *Server) inodeOf(id uint64) (_ *kernelInode, shared bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.nodes[id]; e != nil {
		return &e.inode, e.shared
	}
	return new(kernelInode), false
}

// rememberFile is [Server.remember] for the answer to h with the attributes a. The file gets an inode of its own
// if the usual one is needed for a copy, or has a raised size.
func (s *Server) rememberFile(n Node, at place, a *fuse.Attr, h *fuse.InHeader) uint64 {
	s.prune()
	if !a.IsRegular() {
		return s.remember(n, at)
	}
	key, told, alone := n.Key(), stampOf(a), isParallel(n)
	anchors := !alone && s.door.guest != nil && opensPath(h.Pid)
	s.mu.Lock()
	alone = alone || !anchors && s.repeated[h.Pid].key == key
	id := s.rememberLocked(n, key, at, alone)
	e := s.nodes[id]
	e.ino, e.anchored = a.Ino, e.anchored || anchors
	s.mu.Unlock()
	s.watchers.noteLookup(h.Pid, a.Ino)
	switch {
	case s.lookUp(id, &e.inode, h, told):
	case e.inode.shareInstead() || s.needsUsualInode(id, h.Pid) || s.callNeedsUsualInode(id, caller.CallOf(h.Pid)):
		if e.inode.lookUpAnyway(h, told) {
			s.hideAnswer(id, &e.inode)
		}
	default:
		s.Forget(id, 1)
		s.mu.Lock()
		id = s.rememberLocked(n, key, at, true)
		e = s.nodes[id]
		s.mu.Unlock()
		s.lookUp(id, &e.inode, h, told)
	}
	return id
}

// opensPath tells whether a thread is seen to be opening a file with O_PATH.
func opensPath(thread uint32) bool {
	flags, ok := caller.CallNow(thread).Opens()
	return ok && flags&(unix.O_PATH|unix.O_DIRECTORY) == unix.O_PATH
}

// needsUsualInode tells whether a thread may be under a rule of Landlock for the file, which holds for one inode only.
// Such a thread has no_new_privs. So has every task, where the sign is that the file was opened with O_PATH.
func (s *Server) needsUsualInode(id uint64, thread uint32) bool {
	if s.door.guest == nil {
		return caller.StatusOf(thread).NoNewPrivileges() == caller.Yes
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[id] != nil && s.nodes[id].anchored
}

// callNeedsUsualInode tells whether a call makes a rule of Landlock or a watch, or a write that a watch must hear of.
func (s *Server) callNeedsUsualInode(id uint64, c caller.Call) bool {
	if flags, opens := c.Opens(); opens {
		return flags&unix.O_PATH != 0 || writes(flags) && s.isWatched(id)
	}
	return c.Is(unix.SYS_INOTIFY_ADD_WATCH)
}

func (s *Server) isWatched(id uint64) bool {
	var ino uint64
	s.mu.Lock()
	if e := s.nodes[id]; e != nil {
		ino = e.ino
	}
	s.mu.Unlock()
	return ino != 0 && s.watchers.watch(ino)
}

// admit adds the caller of an OPEN to the users of its inode. It returns nil if the open is to be repeated with an
// inode of its own. The second try is always admitted, since a bind mount or /dev/fd/N leads to the same inode again.
func (s *Server) admit(ctx context.Context, in *fuse.OpenIn, n Node) *inodeUser {
	k, shared := s.inodeOf(in.NodeId)
	// The kernel takes the offset of an append from its size, which must then be true.
	key, unsized := n.Key(), !isValue(n) && in.Flags&(unix.O_WRONLY|unix.O_APPEND) == 0
	s.mu.Lock()
	_, repeats := s.repeated[in.Pid]
	delete(s.repeated, in.Pid)
	s.mu.Unlock()
	mayRefuse := shared && !repeats && in.Pid != 0 && s.kernel != nil
	if mayRefuse && writes(in.Flags) {
		k.awaitReaders(ctx, in.Pid, in.Flags&unix.O_TRUNC != 0, copies.ReaderWait)
	}
	u := s.open(in.NodeId, k, &in.InHeader, in.Flags, unsized, mayRefuse)
	if u == nil && (s.needsUsualInode(in.NodeId, in.Pid) || writes(in.Flags) && s.isWatched(in.NodeId)) {
		// On an overloaded machine every file may count as watched, and readers are slow. This open would empty the copy
		// of one that has not begun.
		if in.Flags&unix.O_TRUNC != 0 && s.watchers.unsure() {
			k.awaitReaders(ctx, in.Pid, true, copies.FirstReadWait)
		}
		return s.open(in.NodeId, k, &in.InHeader, in.Flags, unsized, false)
	}
	if u == nil {
		s.expectRepeat(in.Pid, key)
	}
	return u
}

// expectRepeat notes that a thread gets ESTALE, which the kernel hides only once. key is the file that needs an inode
// of its own then, if any.
func (s *Server) expectRepeat(thread uint32, key string) {
	const keep = 6 * dc.OpTimeout // a thread that is killed does not come back
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.repeated, func(_ uint32, r repeatedOpen) bool { return time.Since(r.at) > keep })
	s.repeated[thread] = repeatedOpen{key, time.Now()}
}

// addUser is [Server.admit] for an open that cannot be repeated.
func (s *Server) addUser(node uint64, h *fuse.InHeader, flags uint32, unsized bool) *inodeUser {
	k, _ := s.inodeOf(node)
	return s.open(node, k, h, flags, unsized, false)
}

// isValue tells a row or a lock file from a log, and from a content that is made for each reader.
func isValue(n Node) bool {
	_, trueSize := n.(Stater)
	return trueSize && !isParallel(n)
}

// raise makes the kernel ask for the content of a file of size 0.
func (s *Server) raise(node uint64, k *kernelInode) {
	if k.mustRaise() {
		s.kernel.growTo(node, raisedSize)
	}
}

// showAttr precedes the answer to a GETATTR or STATX. The caller always sees it, but the kernel's inode may not.
func (s *Server) showAttr(ctx context.Context, h *fuse.InHeader, a *fuse.Attr, seeks bool) {
	if !a.IsRegular() {
		return
	}
	k, _ := s.inodeOf(h.NodeId)
	verdict, byName := s.getAttr(ctx, k, h, stampOf(a), seeks)
	if verdict == copies.Hide {
		s.hideAnswer(h.NodeId, k)
	}
	if !seeks && s.kernel != nil {
		s.renew(ctx, h, a, byName, verdict)
	}
}

func (s *Server) hideAnswer(node uint64, k *kernelInode) {
	s.raise(node, k)
	s.kernel.dropAnswers(node)
}

// showContent gives the content whose size the caller of h is about to see to the descriptors that it has just opened.
func (s *Server) showContent(h *fuse.InHeader, content []byte) {
	k, _ := s.inodeOf(h.NodeId)
	for _, u := range k.expected(h.Uid) {
		if caller.SameProcess(u.opener, h.Pid) == caller.Yes {
			u.target.noteStat(content)
		}
	}
}

// isCopy tells whether a READ comes from something other than read(2) that needs care. Unless the kernel splices
// directly, all of those fill pages, and so have no lock owner.
func (o *open) isCopy(in *fuse.ReadIn) bool {
	if in.ReadFlags&fuse.READ_LOCKOWNER == 0 {
		return true
	}
	if !splicesDirectly() {
		return false
	}
	if o.stream { // the kernel would keep the pipe locked while this read waits, so nobody could read the last one
		return in.Size%pageBytes == 0 && caller.SendsToPipe(in.Pid) == caller.Yes
	}
	_, whole := o.h.(WholeReader)
	p := o.user.pageState()
	likely := p.Copier != 0 || in.Offset == 0 && int64(in.Size) <= max(p.Told.Size, spliceBytes)
	return whole && !p.Raised && likely && caller.CallOf(in.Pid).Is(unix.SYS_COPY_FILE_RANGE)
}

// readPages answers such a READ. The kernel takes a short answer for the end of the file. EINVAL is not recorded as an
// error, since programs expect it.
func (s *Server) readPages(ctx context.Context, o *open, r Reader, in *fuse.ReadIn, dst []byte) (int, fuse.Status) {
	p, off := o.user.pageState(), int64(in.Offset)
	switch whole, isWhole := o.h.(WholeReader); {
	case o.stream:
		return 0, fuse.EINVAL
	case p.Raised:
		if off == 0 && p.MayBeEmpty {
			if n, err := r.Read(ctx, dst[:1], 0); n == 0 {
				return 0, s.door.Status(ctx, err)
			}
			o.user.read(&in.InHeader)
		}
		return 0, fuse.EINVAL
	case isWhole && p.Known:
		content, st := o.user.pages(in)
		if st != fuse.OK && o.user.maps(caller.CallOf(in.Pid)) { // which follows the file, and would die of an error
			break
		}
		if st == fuse.EINVAL {
			content, st = s.beginCopy(ctx, o, whole, p, in)
		}
		return readAt(dst, content, off), st
	}
	n, err := readFull(ctx, r, dst, off, p.Told.Size)
	return n, s.door.Status(ctx, err)
}

func (s *Server) beginCopy(
	ctx context.Context, o *open, r WholeReader, before copies.State, in *fuse.ReadIn,
) ([]byte, fuse.Status) {
	if f, ok := r.(readForgetter); ok && before.Renewed {
		f.ForgetReads()
	}
	content, err := r.Content(ctx)
	if err == dc.Invalid {
		return nil, fuse.EINVAL
	} else if err != nil {
		return nil, s.door.Status(ctx, err)
	}
	t, _, _ := s.known(o.node)
	return o.user.beginCopy(in, copies.Version{Content: content, Before: before.Told, Public: isValue(t.Node)})
}

// readFull goes on after a short read that ends before size, because a reader may leave its error to the next call.
func readFull(ctx context.Context, r Reader, dst []byte, off, size int64) (n int, err error) {
	for {
		m, err := r.Read(ctx, dst[n:], off+int64(n))
		if n += m; err != nil || m == 0 || n == len(dst) || off+int64(n) >= size {
			return n, err
		}
	}
}

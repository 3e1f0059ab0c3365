package datafs

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"strings"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/datafs/internal/listing"
	"missingos/srv/dc/file"
)

const (
	snapshotsName = "snapshots"
	// snapshotBit is set in the node ids of snapshots. The sequence numbers of inodes never get that far.
	snapshotBit = 1 << (file.SeqBits - 1)
	// snapshotTTL is how long the kernel keeps names and attributes inside a snapshot, which change only by its drop.
	snapshotTTL = time.Second
)

// A snapshotFS serves the directories .dc/snapshots and all below them to one kernel.
type snapshotFS struct {
	readOnlyFS
	fs      *FS
	service Snapshotter

	mu    sync.Mutex
	nodes map[uint64]*snapshotNode // until the kernel forgets them
	names map[snapshotName]snapshotEntry
	files map[uint64]*snapshotHandle
	dirs  map[uint64]*dirHandle
}

// A snapshotFile is an inode in a snapshot or, with snapshot 0, the .dc/snapshots of a live directory.
type snapshotFile struct {
	snapshot file.SnapshotID
	ino      file.Ino
}

// hashed makes a number that is the same on all nodes, and that no live file has.
func hashed(name string, numbers ...uint64) uint64 {
	text := []byte(name)
	for _, n := range numbers {
		text = binary.BigEndian.AppendUint64(text, n)
	}
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])>>1 | snapshotBit
}

// A snapshotLabel stands for the directory and the name of a snapshot, which a later one can have again.
type snapshotLabel uint64

func labelOf(s file.Snapshot) snapshotLabel { return snapshotLabel(hashed(s.Name, uint64(s.Root))) }

// number gives the st_ino of a file in a snapshot. Backup programs take a file with another number for changed, and cp
// and diff take two with one number for the same. So a file has one number in all snapshots until it changes, and never
// that of the live file. A directory changes with all that is below it, so its number goes by the label.
func (l snapshotLabel) number(a file.Attr) file.Ino {
	if a.IsDir() {
		return file.Ino(hashed("directory", uint64(l), uint64(a.Ino)))
	}
	return file.Ino(hashed("file", uint64(a.Ino), uint64(a.Size), uint64(a.Mtime), uint64(a.Ctime)))
}

func (f snapshotFile) access(want file.Rights) file.Access {
	return file.Access{Snapshot: f.snapshot, Ino: f.ino, Want: want}
}

type snapshotNode struct {
	snapshotFile
	label   snapshotLabel
	attr    file.Attr // with the numbers that the kernel sees
	lookups uint64    // under snapshotFS.mu
}

func newSnapshotFS(f *FS) *snapshotFS {
	service := f.node.Snapshotter
	return &snapshotFS{
		readOnlyFS: readOnlyFS{fuse.NewDefaultRawFileSystem()}, fs: f, service: service,
		nodes: map[uint64]*snapshotNode{}, files: map[uint64]*snapshotHandle{}, dirs: map[uint64]*dirHandle{},
	}
}

// SnapshotServer gives the server of the snapshots, and tells whether a node id is one of theirs.
func (f *FS) SnapshotServer(id uint64) (fuse.RawFileSystem, bool) {
	return f.snapshots, id&snapshotBit != 0
}

// lookupTop answers the lookup of the .dc/snapshots of dir.
func (s *snapshotFS) lookupTop(cancel <-chan struct{}, h *fuse.InHeader, dir file.Ino, out *fuse.EntryOut) fuse.Status {
	if s.service == nil {
		return fuse.ENOENT
	}
	ctx, stop, err := s.fs.req.Begin(cancel, h)
	defer stop()
	if err != nil {
		return s.fs.req.Status(ctx, err)
	}
	a, err := s.fs.cfg.Service.Stat(ctx, dir, 0)
	if err == nil {
		top := file.Attr{Ino: dir, Mode: file.Dir | 0o755, Nlink: 1, UID: a.UID, GID: a.GID}
		top.Atime, top.Mtime, top.Ctime = a.Btime, a.Btime, a.Btime
		s.enter(snapshotEntry{attr: top}, file.Ino(h.NodeId), out)
	}
	return s.fs.req.Status(ctx, err)
}

// enter tells the kernel of a file. Each snapshot has its own node for it.
func (s *snapshotFS) enter(e snapshotEntry, parent file.Ino, out *fuse.EntryOut) {
	f, a := snapshotFile{e.snapshot, e.attr.Ino}, e.attr
	s.mu.Lock()
	defer s.mu.Unlock()
	id := hashed("", uint64(f.snapshot), uint64(f.ino))
	for s.nodes[id] != nil && s.nodes[id].snapshotFile != f {
		id = hashed("", uint64(f.snapshot), id)
	}
	a.Ino, a.Parent = e.label.number(a), parent
	n := &snapshotNode{snapshotFile: f, label: e.label, attr: a, lookups: 1}
	if known := s.nodes[id]; known != nil {
		n.lookups += known.lookups
	}
	s.nodes[id] = n
	fuseattr.FillEntry(s.fs.door.Guest(), out, a)
	out.NodeId = id
	out.SetAttrTimeout(snapshotTTL)
}

func (s *snapshotFS) Forget(id, lookups uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.nodes[id]; n != nil {
		if n.lookups -= min(lookups, n.lookups); n.lookups == 0 {
			delete(s.nodes, id)
		}
	}
}

// node gives nil for an id that an earlier daemon gave to a task. ESTALE then has the kernel look its path up again.
func (s *snapshotFS) node(id uint64) *snapshotNode {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[id]
}

// on serves a request about a node.
func (s *snapshotFS) on(
	cancel <-chan struct{}, h *fuse.InHeader, do func(context.Context, *snapshotNode) error,
) fuse.Status {
	n := s.node(h.NodeId)
	if n == nil {
		return staleStatus
	}
	ctx, stop, err := s.fs.req.Begin(cancel, h)
	defer stop()
	if err == nil {
		err = do(ctx, n)
	}
	return s.fs.req.Status(ctx, err)
}

func (s *snapshotFS) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return s.on(cancel, h, func(ctx context.Context, dir *snapshotNode) error {
		e, err := s.find(ctx, dir, name)
		if err != nil {
			return err
		}
		if s.enter(e, dir.attr.Ino, out); dir.snapshot != 0 {
			out.SetEntryTimeout(snapshotTTL)
		}
		return nil
	})
}

func (s *snapshotFS) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	n := s.node(in.NodeId)
	if n == nil {
		return staleStatus
	}
	fuseattr.Fill(s.fs.door.Guest(), &out.Attr, &n.attr)
	out.SetTimeout(snapshotTTL)
	return fuse.OK
}

func (s *snapshotFS) Readlink(cancel <-chan struct{}, h *fuse.InHeader) (target []byte, st fuse.Status) {
	st = s.on(cancel, h, func(ctx context.Context, n *snapshotNode) (err error) {
		target, err = s.service.InSnapshot(n.snapshot).Readlink(ctx, n.ino)
		return err
	})
	return target, st
}

func (s *snapshotFS) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
	acl := strings.HasPrefix(name, fuseattr.ACLPrefix)
	if n := s.node(h.NodeId); n != nil && (acl && !n.attr.ACL || !acl && !n.attr.Xattrs) {
		return 0, fuse.ENODATA
	}
	var value []byte
	st := s.on(cancel, h, func(ctx context.Context, n *snapshotNode) (err error) {
		value, err = s.service.InSnapshot(n.snapshot).Xattr(ctx, n.ino, name)
		return err
	})
	if st != fuse.OK {
		return 0, st
	}
	return fuseattr.Fit(dst, value)
}

func (s *snapshotFS) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dst []byte) (uint32, fuse.Status) {
	var names []string
	st := s.on(cancel, h, func(ctx context.Context, n *snapshotNode) (err error) {
		if n.attr.ACL || n.attr.Xattrs {
			names, err = s.service.InSnapshot(n.snapshot).Xattrs(ctx, n.ino)
		}
		return err
	})
	if st != fuse.OK {
		return 0, st
	}
	return fuseattr.FitNames(dst, names)
}

// OpenDir shows the names of snapshots to those who may list their directory.
func (s *snapshotFS) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	return s.on(cancel, &in.InHeader, func(ctx context.Context, n *snapshotNode) error {
		by, err := s.fs.req.NewOpener(ctx, &in.InHeader, n.access(file.MayRead))
		if err == nil && n.snapshot == 0 {
			_, err = s.fs.cfg.Service.Stat(ctx, n.ino, fuse.R_OK)
		}
		if err != nil {
			return err
		}
		out.Fh = s.nextHandle()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.dirs[out.Fh] = &dirHandle{Dir: listing.Open(n.attr, n.ino == file.Root, by, nil)}
		return nil
	})
}

func (s *snapshotFS) nextHandle() uint64 {
	s.fs.mu.Lock()
	defer s.fs.mu.Unlock()
	s.fs.last++
	return s.fs.last
}

func (s *snapshotFS) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	s.mu.Lock()
	d, n := s.dirs[in.Fh], s.nodes[in.NodeId]
	s.mu.Unlock()
	if d == nil || n == nil {
		return staleStatus
	}
	ctx, stop, err := s.fs.req.BeginOn(d.Opener(), cancel, &in.InHeader)
	defer stop()
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		err = d.Read(ctx, snapshotLister{s, n}, in.Offset, out)
	}
	return s.fs.req.Status(ctx, err)
}

func (s *snapshotFS) ReleaseDir(in *fuse.ReleaseIn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.dirs, in.Fh)
}

package snapshots

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/blocks"
	"missingos/fs/datafs/internal/fuseattr"
	"missingos/fs/datafs/internal/listing"
	"missingos/fs/datafs/internal/permit"
	"missingos/fs/datafs/internal/request"
	"missingos/fs/datafs/internal/service"
	"missingos/fs/synth"
	"missingos/srv/dc/file"
)

const (
	// snapshotBit is set in the node ids of snapshots. The sequence numbers of inodes never get that far.
	snapshotBit = 1 << (file.SeqBits - 1)
	// snapshotTTL is how long the kernel keeps names and attributes inside a snapshot, which change only by its drop.
	snapshotTTL = time.Second
)

// Core is what a Tree needs of its connection.
type Core interface {
	// NextHandle gives a number that no other handle of the node has.
	NextHandle() uint64
	// MapsDirect tells whether the kernel lets a descriptor that bypasses its cache be mapped.
	MapsDirect() bool
	// Record keeps the description of an open file for the time after a crash, until Forget.
	Record(handle uint64, open Saved)
	Forget(handle uint64)
}

// Config is what a Tree needs.
type Config struct {
	Node     *service.Node
	Rights   *permit.Checker
	Blocks   *blocks.Cache
	Door     *synth.Door
	Requests *request.Conn
	Core     Core
}

// A Tree serves the directories .dc/snapshots and all below them to one kernel.
type Tree struct {
	readOnlyFS
	cfg     Config
	service service.Snapshotter // nil: there are no snapshots

	mu    sync.Mutex
	nodes map[uint64]*snapshotNode // until the kernel forgets them
	names map[snapshotName]snapshotEntry
	files map[uint64]*snapshotHandle
	dirs  map[uint64]*dirHandle
}

// New makes the Tree of a connection.
func New(cfg Config) *Tree {
	return &Tree{
		readOnlyFS: readOnlyFS{fuse.NewDefaultRawFileSystem()}, cfg: cfg, service: cfg.Node.Snapshotter,
		nodes: map[uint64]*snapshotNode{}, files: map[uint64]*snapshotHandle{}, dirs: map[uint64]*dirHandle{},
	}
}

// A dirHandle is an open directory.
type dirHandle struct {
	mu sync.Mutex // held while it is read
	*listing.Dir
}

// A snapshotFile is an inode in a snapshot or, with snapshot 0, the .dc/snapshots of a live directory.
type snapshotFile struct {
	snapshot file.SnapshotID
	ino      file.Ino
}

func (f snapshotFile) access(want file.Rights) file.Access {
	return file.Access{Snapshot: f.snapshot, Ino: f.ino, Want: want}
}

type snapshotNode struct {
	snapshotFile
	label   snapshotLabel
	attr    file.Attr // with the numbers that the kernel sees
	lookups uint64    // under Tree.mu
}

// LookupTop answers the lookup of the .dc/snapshots of dir.
func (s *Tree) LookupTop(cancel <-chan struct{}, h *fuse.InHeader, dir file.Ino, out *fuse.EntryOut) fuse.Status {
	if s.service == nil {
		return fuse.ENOENT
	}
	ctx, stop, err := s.cfg.Requests.Begin(cancel, h)
	defer stop()
	if err != nil {
		return s.cfg.Requests.Status(ctx, err)
	}
	a, err := s.cfg.Node.Stat(ctx, dir, 0)
	if err == nil {
		top := file.Attr{Ino: dir, Mode: file.Dir | 0o755, Nlink: 1, UID: a.UID, GID: a.GID}
		top.Atime, top.Mtime, top.Ctime = a.Btime, a.Btime, a.Btime
		s.enter(snapshotEntry{attr: top}, file.Ino(h.NodeId), out)
	}
	return s.cfg.Requests.Status(ctx, err)
}

// enter tells the kernel of a file. Each snapshot has its own node for it.
func (s *Tree) enter(e snapshotEntry, parent file.Ino, out *fuse.EntryOut) {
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
	fuseattr.FillEntry(s.cfg.Door.Guest(), out, a)
	out.NodeId = id
	out.SetAttrTimeout(snapshotTTL)
}

func (s *Tree) Forget(id, lookups uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.nodes[id]; n != nil {
		n.lookups -= min(lookups, n.lookups)
		if n.lookups == 0 {
			delete(s.nodes, id)
		}
	}
}

// node gives nil for an id that an earlier daemon gave to a task. ESTALE then has the kernel look its path up again.
func (s *Tree) node(id uint64) *snapshotNode {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.nodes[id]
}

// on serves a request about a node.
func (s *Tree) on(
	cancel <-chan struct{}, h *fuse.InHeader, do func(context.Context, *snapshotNode) error,
) fuse.Status {
	n := s.node(h.NodeId)
	if n == nil {
		return staleStatus
	}
	ctx, stop, err := s.cfg.Requests.Begin(cancel, h)
	defer stop()
	if err == nil {
		err = do(ctx, n)
	}
	return s.cfg.Requests.Status(ctx, err)
}

func (s *Tree) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	return s.on(cancel, h, func(ctx context.Context, dir *snapshotNode) error {
		e, err := s.find(ctx, dir, name)
		if err != nil {
			return err
		}
		s.enter(e, dir.attr.Ino, out)
		if dir.snapshot != 0 {
			out.SetEntryTimeout(snapshotTTL)
		}
		return nil
	})
}

func (s *Tree) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	n := s.node(in.NodeId)
	if n == nil {
		return staleStatus
	}
	fuseattr.Fill(s.cfg.Door.Guest(), &out.Attr, &n.attr)
	out.SetTimeout(snapshotTTL)
	return fuse.OK
}

func (s *Tree) Readlink(cancel <-chan struct{}, h *fuse.InHeader) (target []byte, st fuse.Status) {
	st = s.on(cancel, h, func(ctx context.Context, n *snapshotNode) (err error) {
		target, err = s.service.InSnapshot(n.snapshot).Readlink(ctx, n.ino)
		return err
	})
	return target, st
}

func (s *Tree) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dst []byte) (uint32, fuse.Status) {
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

func (s *Tree) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dst []byte) (uint32, fuse.Status) {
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
func (s *Tree) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	return s.on(cancel, &in.InHeader, func(ctx context.Context, n *snapshotNode) error {
		by, err := s.cfg.Requests.NewOpener(ctx, &in.InHeader, n.access(file.MayRead))
		if err == nil && n.snapshot == 0 {
			_, err = s.cfg.Node.Stat(ctx, n.ino, fuse.R_OK)
		}
		if err != nil {
			return err
		}
		out.Fh = s.cfg.Core.NextHandle()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.dirs[out.Fh] = &dirHandle{Dir: listing.Open(n.attr, n.ino == file.Root, by, nil)}
		return nil
	})
}

func (s *Tree) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	s.mu.Lock()
	d, n := s.dirs[in.Fh], s.nodes[in.NodeId]
	s.mu.Unlock()
	if d == nil || n == nil {
		return staleStatus
	}
	ctx, stop, err := s.cfg.Requests.BeginOn(d.Opener(), cancel, &in.InHeader)
	defer stop()
	if err == nil {
		d.mu.Lock()
		defer d.mu.Unlock()
		err = d.Read(ctx, snapshotLister{s, n}, in.Offset, out)
	}
	return s.cfg.Requests.Status(ctx, err)
}

func (s *Tree) ReleaseDir(in *fuse.ReleaseIn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.dirs, in.Fh)
}

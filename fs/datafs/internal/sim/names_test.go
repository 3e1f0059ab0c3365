package sim

import (
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/datafs/internal/kernelcache"
	"missingos/srv/dc/file"
)

// Opcodes, from linux/fuse.h.
const (
	opMknod  = 8
	opUnlink = 10
)

// maxWakeDelay is how long a thread may get no processor after its answer.
const maxWakeDelay = 300 * time.Millisecond

type place = kernelcache.Place

// A dcache is what Linux has of names, and of the attributes that are reached through them, on one FUSE connection.
// Comments name the functions of Linux that it models.
type dcache struct {
	conn *connection

	mu      sync.Mutex // held by the caller of any method of a thread, and released while that waits
	changed *sync.Cond

	device   *device // of the present daemon
	version  int     // counts the changes of attributes
	inodes   map[file.Ino]*cachedInode
	names    map[place]*dentry
	threads  map[uint32]*thread // that are in a call
	requests uint64
}

type cachedInode struct {
	size    uint64
	version int // an answer is discarded if its request is older
	expiry  time.Time
	holders int // of a directory's lock; -1 if it is exclusive
}

type dentry struct {
	ino    file.Ino // 0: the name is absent
	expiry time.Time
}

// A thread makes one system call at a time.
type thread struct {
	*dcache
	id, uid uint32

	call     kernelcache.Call
	shown    bool        // its stack tells whether it still follows a path
	repeats  bool        // LOOKUP_REVAL
	request  uint64      // whose answer it has not taken in
	answered bool        // that request
	about    []file.Ino  // the directories that it may have locked for that request
	usedLong bool        // the call has used a name that is older than a short entry
	status   fuse.Status // the first error of the call
}

func newDcache(conn *connection) *dcache {
	c := &dcache{
		conn: conn, inodes: map[file.Ino]*cachedInode{}, names: map[place]*dentry{}, threads: map[uint32]*thread{},
	}
	c.changed = sync.NewCond(&c.mu)
	return c
}

func (c *dcache) inode(ino file.Ino) *cachedInode {
	if c.inodes[ino] == nil {
		c.inodes[ino] = &cachedInode{}
	}
	return c.inodes[ino]
}

// invalidate is fuse_reverse_inval_inode, without pages.
func (c *dcache) invalidate(ino file.Ino) {
	c.version++
	n := c.inode(ino)
	n.version, n.expiry = c.version, time.Time{}
}

// expire is fuse_reverse_inval_entry with FUSE_EXPIRE_ONLY.
func (c *dcache) expire(p place) {
	defer c.lock(p.Dir, exclusive)()
	if e := c.names[p]; e != nil {
		e.expiry, c.inode(p.Dir).expiry = time.Time{}, time.Time{}
	}
}

const shared, exclusive = 1, -1

func (c *dcache) lock(dir file.Ino, kind int) (unlock func()) {
	n := c.inode(dir)
	for n.holders < 0 || kind == exclusive && n.holders > 0 {
		c.changed.Wait()
	}
	n.holders += kind
	return func() {
		n.holders -= kind
		c.changed.Broadcast()
	}
}

// takeAttr is fuse_change_attributes.
func (c *dcache) takeAttr(ino file.Ino, a *fuse.Attr, valid time.Duration, version int) {
	if n := c.inode(ino); n.version <= version {
		c.version++
		n.size, n.version, n.expiry = a.Size, c.version, time.Now().Add(valid)
	}
}

// syscall runs body, and once more after ESTALE (retry_estale). The steps of a call do nothing after its first error.
func (t *thread) syscall(call kernelcache.Call, body func()) fuse.Status {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.threads[t.id] = t
	defer delete(t.threads, t.id)
	t.call, t.repeats, t.usedLong, t.status = call, false, false, fuse.OK
	if body(); t.status == stale {
		t.call, t.repeats, t.status = call, true, fuse.OK
		body()
	}
	return t.status
}

// send makes a request, and returns when the thread is about to take the answer in.
func (t *thread) send(opcode uint32, node file.Ino, serve func(fuse.InHeader) fuse.Status) (st fuse.Status) {
	t.requests++
	t.request, t.answered, t.about = t.requests, false, append(t.about, node)
	h := fuse.InHeader{Opcode: opcode, Unique: t.request, NodeId: uint64(node)}
	h.Pid, h.Uid, h.Gid = t.id, t.uid, t.uid
	delays := t.conn.delays
	t.mu.Unlock()
	delays.sleep(100 * time.Microsecond)
	st = t.conn.serve(func(<-chan struct{}) fuse.Status { return serve(h) })
	t.mu.Lock()
	t.answered = true
	t.mu.Unlock()
	if delays.sleep(100 * time.Microsecond); delays.oneIn(50) {
		delays.sleep(maxWakeDelay)
	}
	t.mu.Lock()
	t.request, t.about = 0, nil
	return st
}

// getAttr is fuse_update_get_attr. For a directory it is also fuse_permission.
func (t *thread) getAttr(ino file.Ino) (size uint64) {
	if n := t.inode(ino); !t.status.Ok() || time.Now().Before(n.expiry) {
		return n.size
	}
	out, version := fuse.AttrOut{}, t.version
	t.status = t.send(opGetAttr, ino, func(h fuse.InHeader) fuse.Status {
		return t.conn.fs.GetAttr(nil, &fuse.GetAttrIn{InHeader: h}, &out)
	})
	if t.status.Ok() {
		t.takeAttr(ino, &out.Attr, out.Timeout(), version)
	}
	return out.Size
}

// ask sends a LOOKUP, and takes in the attributes.
func (t *thread) ask(p place) *dentry {
	out, version := fuse.EntryOut{}, t.version
	st := t.send(opLookup, p.Dir, func(h fuse.InHeader) fuse.Status { return t.conn.fs.Lookup(nil, &h, p.Name, &out) })
	if st.Ok() {
		t.takeAttr(file.Ino(out.NodeId), &out.Attr, out.AttrTimeout(), version)
	} else if st != fuse.ENOENT {
		t.status = st
	}
	return &dentry{file.Ino(out.NodeId), time.Now().Add(out.EntryTimeout())}
}

// revalidate is fuse_dentry_revalidate, which needs no lock. It gives nil if the name must be looked up.
func (t *thread) revalidate(p place, force bool) *dentry {
	e := t.names[p]
	if !t.status.Ok() {
		return &dentry{}
	} else if e == nil {
		return nil
	} else if left := time.Until(e.expiry); left > 0 && !force && !t.repeats {
		t.usedLong = t.usedLong || left > kernelcache.KeptFor && left < kernelcache.LongFor-kernelcache.KeptMost
		return e
	}
	if e.ino != 0 {
		if found := t.ask(p); !t.status.Ok() {
			return &dentry{}
		} else if found.ino == e.ino {
			e.expiry = found.expiry
			return e
		}
	}
	if t.names[p] == e {
		delete(t.names, p)
	}
	return nil
}

// lookupLocked is lookup_one_qstr_excl, and __lookup_slow.
func (t *thread) lookupLocked(p place, force bool) *dentry {
	e := t.revalidate(p, force)
	if e == nil {
		if e = t.ask(p); t.status.Ok() {
			t.names[p] = e
		}
	}
	return e
}

// walk is link_path_walk and walk_component, from a working directory.
func (t *thread) walk(p place) file.Ino {
	t.getAttr(p.Dir)
	e := t.revalidate(p, false)
	if e == nil {
		defer t.lock(p.Dir, shared)()
		e = t.lookupLocked(p, false)
	}
	return t.existing(e)
}

func (t *thread) existing(e *dentry) file.Ino {
	if t.status.Ok() && e.ino == 0 {
		t.status = fuse.ENOENT
	}
	return e.ino
}

// stat gives the inode 0 for an absent name.
func (t *thread) stat(p place) (ino file.Ino, size uint64, _ fuse.Status) {
	st := t.syscall(kernelcache.Call{Kind: kernelcache.Walks}, func() {
		ino = t.walk(p)
		size = t.getAttr(ino)
	})
	if st == fuse.ENOENT {
		return 0, 0, fuse.OK
	}
	return ino, size, st
}

// fstat is that of a descriptor with O_PATH, which passes no directory.
func (t *thread) fstat(ino file.Ino) (size uint64, _ fuse.Status) {
	st := t.syscall(kernelcache.Call{Kind: kernelcache.Walks}, func() { size = t.getAttr(ino) })
	return size, st
}

// truncate is vfs_truncate and fuse_do_setattr.
func (t *thread) truncate(p place, size uint64) fuse.Status {
	return t.syscall(kernelcache.Call{Kind: kernelcache.Walks}, func() {
		ino, out := t.walk(p), fuse.AttrOut{}
		if t.getAttr(ino); !t.status.Ok() {
			return
		}
		t.status = t.send(opSetAttr, ino, func(h fuse.InHeader) fuse.Status {
			in := fuse.SetAttrIn{}
			in.InHeader, in.Valid, in.Size = h, fuse.FATTR_SIZE, size
			return t.conn.fs.SetAttr(nil, &in, &out)
		})
		if t.invalidate(ino); t.status.Ok() {
			t.takeAttr(ino, &out.Attr, out.Timeout(), t.version)
		}
	})
}

// changeNames is what filename_create, do_unlinkat and do_renameat2 have in common. It checks each directory before it
// locks it, and again after find. Then change sends its request.
func (t *thread) changeNames(dirs []file.Ino, find func(), change func() fuse.Status) fuse.Status {
	dirs = slices.Compact(slices.Sorted(slices.Values(dirs)))
	check := func(shows kernelcache.CallKind) {
		if t.shown {
			t.call.Kind = shows
		}
		for _, dir := range dirs {
			t.getAttr(dir)
		}
	}
	return t.syscall(kernelcache.Call{Kind: kernelcache.ChangesName, ID: "the same each time"}, func() {
		if check(kernelcache.Walks); !t.status.Ok() {
			return
		}
		for _, dir := range dirs {
			defer t.lock(dir, exclusive)()
		}
		find()
		if check(kernelcache.UsesNoName); !t.status.Ok() {
			return
		}
		t.about = slices.Clone(dirs)
		t.status = change()
		for _, dir := range dirs {
			t.inode(dir).expiry = time.Time{}
		}
	})
}

func (t *thread) mknod(p place) (made file.Ino, _ fuse.Status) {
	out := fuse.EntryOut{}
	st := t.changeNames([]file.Ino{p.Dir}, func() { t.lookupLocked(p, true) }, func() fuse.Status {
		st := t.send(opMknod, p.Dir, func(h fuse.InHeader) fuse.Status {
			return t.conn.fs.Mknod(nil, &fuse.MknodIn{InHeader: h, Mode: file.Regular | 0o666}, p.Name, &out)
		})
		if st.Ok() {
			t.names[p] = &dentry{file.Ino(out.NodeId), time.Now().Add(out.EntryTimeout())}
		}
		return st
	})
	return file.Ino(out.NodeId), st
}

func (t *thread) unlink(p place) fuse.Status {
	var ino file.Ino
	return t.changeNames([]file.Ino{p.Dir}, func() { ino = t.existing(t.lookupLocked(p, false)) }, func() fuse.Status {
		st := t.send(opUnlink, p.Dir, func(h fuse.InHeader) fuse.Status { return t.conn.fs.Unlink(nil, &h, p.Name) })
		if st.Ok() {
			delete(t.names, p)
			t.invalidate(ino)
		}
		return st
	})
}

// rename moves the name with its time to live (d_move).
func (t *thread) rename(from, to place) fuse.Status {
	var source, target *dentry
	find := func() {
		source = t.lookupLocked(from, false)
		t.existing(source)
		target = t.lookupLocked(to, true)
	}
	return t.changeNames([]file.Ino{from.Dir, to.Dir}, find, func() fuse.Status {
		st := t.send(opRename, from.Dir, func(h fuse.InHeader) fuse.Status {
			return t.conn.fs.Rename(nil, &fuse.RenameIn{InHeader: h, Newdir: uint64(to.Dir)}, from.Name, to.Name)
		})
		if st.Ok() {
			delete(t.names, from)
			t.names[to] = source
			t.inode(source.ino).expiry, t.inode(target.ino).expiry = time.Time{}, time.Time{}
		}
		return st
	})
}

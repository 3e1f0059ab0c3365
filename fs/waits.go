package fs

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc/span"
)

// A Wait is a request without a deadline that has not been answered: one for a lock, or a read of a stream.
type Wait struct {
	Thread uint32
	Unique uint64             // tells it from the thread's other requests
	Path   string             // below /dc; "data/#INODE" if tracing was off when the file was looked up
	Lock   *synth.ClusterLock // nil for a read
}

// A Hold is a lock that a process of this node has.
type Hold struct {
	synth.ClusterLock
	Inode  uint64
	Task   *span.Task // nil on the node's own mount
	Locker uint32     // the thread that took it, or synth.SeveralThreads
	Opener uint32     // the thread that opened the file
	Opens  int        // how many handles of the file that thread has made, that are still open in some process
}

// A lockServer is a server of files with locks that hold in the whole cluster.
type lockServer interface {
	WantedLock(*fuse.LkIn) synth.ClusterLock
	OpenFiles() []synth.OpenFile
}

// A view is one connection: the node's own mount, or a task's.
type view struct {
	*dispatch
	tracer *tracer
}

// views are the connections of a node, by their doors.
type views struct {
	mu  sync.Mutex
	all map[*synth.Door]view
}

func (v *views) add(d *dispatch, t *tracer) (remove func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.all == nil {
		v.all = map[*synth.Door]view{}
	}
	v.all[t.door] = view{d, t}
	return func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.all, t.door)
	}
}

func (v *views) list() map[*synth.Door]view {
	v.mu.Lock()
	defer v.mu.Unlock()
	return maps.Clone(v.all)
}

// Waits lists the blocked requests of all connections. It asks no other node.
func (m *Mounted) Waits() (waits []Wait) {
	views := m.views.list()
	for _, r := range m.dog.blocked() {
		v, ok := views[r.door]
		if !ok {
			continue
		}
		w := Wait{Thread: r.pid, Unique: r.unique, Path: v.synth.NodePath(r.node)}
		if w.Path == "" {
			w.Path = strings.TrimPrefix(v.tracer.names.path(r.node, "").String(), span.Root+"/")
		}
		if server, ok := v.of(r.node).(lockServer); ok && r.lock != nil {
			w.Lock = new(server.WantedLock(r.lock))
		}
		waits = append(waits, w)
	}
	return waits
}

// Holds lists what the processes of this node hold of some locks. It asks no other node.
func (m *Mounted) Holds(of map[synth.LockID]bool) (holds []Hold) {
	for _, v := range m.views.list() {
		files := v.synth.OpenFiles()
		if data, ok := v.data.(lockServer); ok {
			files = append(files, data.OpenFiles()...)
		}
		byInode := map[uint64][]synth.OpenFile{}
		for _, f := range files {
			byInode[f.Inode] = append(byInode[f.Inode], f)
		}
		for _, f := range files {
			for _, l := range slices.DeleteFunc(f.Locks, func(l synth.ClusterLock) bool { return !of[l.ID] }) {
				holds = append(holds, v.hold(l, f, byInode[f.Inode]))
			}
		}
	}
	return holds
}

// hold describes a lock that is held through f, which is one of the handles of a file.
func (v view) hold(l synth.ClusterLock, f synth.OpenFile, handles []synth.OpenFile) Hold {
	h := Hold{ClusterLock: l, Inode: f.Inode, Task: v.tracer.task.Load(), Locker: f.Locker, Opener: f.Opener}
	for _, other := range handles {
		if other.Opener == f.Opener {
			h.Opens++
		}
		// The ranges of one owner may have been taken through any of its handles.
		if !l.Flock && l.Owner != 0 && other.Locker != 0 && other.Locker != f.Locker {
			h.Locker = synth.SeveralThreads
		}
	}
	return h
}

// beginLock is begin for a request that may wait for a lock.
func (w *watchdog) beginLock(in *fuse.LkIn) *fuse.InHeader {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests[&in.InHeader] = request{node: in.NodeId, opcode: in.Opcode, pid: in.Pid, lock: in}
	return &in.InHeader
}

type blockedRequest struct {
	request
	unique uint64
}

// blocked copies the requests that wait. It reads only those fields of a request that no handler changes.
func (w *watchdog) blocked() (list []blockedRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for h, r := range w.requests {
		in := r.lock
		if !r.waits || in != nil && in.Lk.Typ == unix.F_UNLCK {
			continue
		}
		if in != nil {
			r.lock = &fuse.LkIn{Fh: in.Fh, Owner: in.Owner, Lk: in.Lk, LkFlags: in.LkFlags}
			r.lock.NodeId = r.node
		}
		list = append(list, blockedRequest{r, h.Unique})
	}
	return list
}

// waitsOf lists the requests of one connection that have no deadline.
func (w *watchdog) waitsOf(door *synth.Door) (uniques []uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for h, r := range w.requests {
		if r.waits && r.door == door {
			uniques = append(uniques, h.Unique)
		}
	}
	return uniques
}

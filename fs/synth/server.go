package synth

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"hash/fnv"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/locktable"
	"missingos/srv/dc"
)

const (
	// RootID is the kernel's node id of the root directory.
	RootID = fuse.FUSE_ROOT_ID
	// IDBit is set in the node ids of all other synthetic files, so that a mount can tell them from datafs's.
	IDBit = uint64(1) << 63

	// SettleWait bounds how long a look-up waits for a [Settler].
	SettleWait = 100 * time.Millisecond
	// commitWait is how much longer, once its file has been released: then the change is sure to come.
	commitWait = time.Second

	// preferredIOBytes is st_blksize: stdio and shells gather that much before they write, so that a value, a command or a
	// message of up to this size arrives in one write(2), and is one commit.
	preferredIOBytes = 128 * dc.KiB
)

// A Server serves the synthetic files below one root directory to the kernel.
type Server struct {
	fuse.RawFileSystem // answers what is not implemented here
	door               *Door
	root               Dir
	started            time.Time // the times of files that have none
	locks              locktable.Table[string]
	kernel             notifier
	polls              atomic.Bool              // the kernel sends POLL
	idlePoll           atomic.Pointer[idlePoll] // the last one
	inheritance

	mu         sync.Mutex
	nodes      map[uint64]*entry
	byKey      map[string]uint64
	lastNode   uint64
	newNodes   int // since the last prune
	handles    map[uint64]*open
	dirs       map[uint64]*dirHandle
	lastHandle uint64
	completers completers
	held       heldInodes
	repeated   map[uint32]repeatedOpen // by thread
	watchers   watchers
	settling   []settling
	unsettled  atomic.Int64 // len(settling), to skip mu

	creations           map[uint64]*creation // that have no outcome yet, by handle; guarded by mu
	kernelChecksCreated atomic.Bool          // see observeCheck
}

// An entry is a node that the kernel knows.
type entry struct {
	node    Node // nil until a node of an earlier daemon is used
	key     string
	place   place
	shared  bool   // found through byKey
	lookups uint64 // how many of them the kernel has not forgotten
	isDir   bool
	used    bool // since the last prune

	inode    kernelInode
	ino      uint64 // of a regular file, as of its last lookup
	anchored bool   // see needsUsualInode

	creator  uint32    // see expectCheck
	creation *creation // if it was deferred, and has not succeeded; node is nil then
	burst    *burst    // of a directory
}

// An open is a file handle that the kernel knows.
type open struct {
	h      Handle
	number uint64
	flags  uint32
	by     *Opener
	user   *inodeUser
	key    string
	stream bool
	poll   poller
	// nonBlocking is what open(2) said. For reads, see [Server.readsAtOnce].
	nonBlocking bool
	node        uint64
	opener      uint32 // the thread that opened it
	uid         uint32 // of the opener
	writes      bool
	deferred    bool    // it comes from a [creation]
	replay      *replay // of a Conversation that is open for reading and writing
	released    atomic.Bool
	lockedAt    uint64                   // Server.lastHandle when a lock was last asked for; guarded by Server.mu
	fence       atomic.Pointer[dc.Fence] // what its writes are conditioned on
	locker      LockingThread
	locked      atomic.Bool // a lock has been asked for

	mu            sync.Mutex
	recorded      bool // see [Server.record]
	recordedState []byte
	owners        map[uint64]struct{} // fcntl owners to whom h, a Locker, has given its lock
}

// settling is a change that comes into effect at a release.
type settling struct {
	open  *open
	room  string
	done  <-chan struct{}
	until time.Time
}

// NewServer serves root, whose node id is [RootID].
func NewServer(door *Door, root Dir) *Server {
	door.server = &Server{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		door:          door,
		root:          root,
		started:       time.Now(),
		lastNode:      FirstNumber(),
		lastHandle:    FirstNumber(),
		nodes:         make(map[uint64]*entry),
		byKey:         make(map[string]uint64),
		handles:       make(map[uint64]*open),
		creations:     make(map[uint64]*creation),
		completers:    make(completers),
		held:          make(heldInodes),
		repeated:      make(map[uint32]repeatedOpen),
		dirs:          make(map[uint64]*dirHandle),
	}
	door.server.firstHandle = door.server.lastHandle
	return door.server
}

// String implements fuse.RawFileSystem.
func (s *Server) String() string { return "dc" }

// Close releases the handles that the kernel did not (its connection was cut), and with them their goroutines and locks. The
// server must serve no more.
func (s *Server) Close() {
	s.stopResuming()
	s.abandonCreations()
	s.records.Clear()
	s.mu.Lock()
	left, dirs := s.handles, s.dirs
	s.handles, s.dirs = make(map[uint64]*open), make(map[uint64]*dirHandle)
	s.nodes, s.byKey, s.held = make(map[uint64]*entry), make(map[string]uint64), make(heldInodes)
	s.mu.Unlock()
	for _, o := range left {
		o.poll.pause()
		o.h.Release()
	}
	for _, d := range dirs {
		if d.release != nil {
			d.release()
		}
	}
}

// Nodes is how many nodes the kernel knows; Handles how many files are open. For tests and for stat.
func (s *Server) Nodes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.nodes)
}

// Handles is how many files are open.
func (s *Server) Handles() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.handles)
}

// inode is the inode number for a key: stable, the same on every node of the cluster, below 1<<63 and above the mount's root.
func inode(key string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write([]byte(key))
	ino := h.Sum64() &^ IDBit
	if ino <= RootID {
		ino += 2
	}
	return ino
}

// Inode returns the inode number of the file with a key.
func Inode(key string) uint64 { return inode(key) }

// room is the first element of a key: which room of the tree a file belongs to.
func room(key string) string {
	first, _, _ := strings.Cut(key, "/")
	return first
}

// Key is that of a node which the kernel knows; "" for another id.
func (s *Server) Key(id uint64) string {
	_, key, _ := s.known(id)
	return key
}

// IsQuestion tells whether the node with that id says so as a [Questioner].
func (s *Server) IsQuestion(id uint64) bool {
	t, _, _ := s.known(id)
	q, ok := t.Node.(Questioner)
	return ok && q.Question()
}

func (s *Server) dir(h *fuse.InHeader, id uint64) (Dir, target, fuse.Status) {
	t, st := s.target(h, id)
	if st != fuse.OK {
		return nil, t, st
	}
	d, ok := t.Node.(Dir)
	if !ok {
		return nil, t, fuse.ENOTDIR
	}
	return d, t, fuse.OK
}

// nodeID is the same in every daemon, so that a file stays the same inode for the kernel after a crash. A rule of
// Landlock and a bind mount depend on that.
func nodeID(key string) uint64 {
	sum := sha256.Sum256([]byte(key))
	return binary.LittleEndian.Uint64(sum[:]) | IDBit
}

// remember counts one more look-up of n and gives its id.
func (s *Server) remember(n Node, at place) uint64 {
	key, alone := n.Key(), isParallel(n)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rememberLocked(n, key, at, alone)
}

func isParallel(n Node) bool {
	p, ok := n.(Parallel)
	return ok && p.Parallel()
}

func (s *Server) rememberLocked(n Node, key string, at place, alone bool) uint64 {
	id, ok := s.byKey[key]
	if !ok || alone {
		if id = nodeID(key); alone || s.nodes[id] != nil {
			s.lastNode++
			id = s.lastNode | IDBit
		}
		s.nodes[id] = &entry{key: key, shared: !alone}
		s.newNodes++
		if !alone {
			s.byKey[key] = id
		}
	}
	e := s.nodes[id]
	e.node, e.place, e.used = n, at, true
	if _, isDir := n.(Dir); isDir && !e.isDir {
		e.isDir = true
		s.recordDir(id, e)
	}
	e.lookups++
	return id
}

// Forget implements fuse.RawFileSystem.
func (s *Server) Forget(id, n uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e, ok := s.nodes[id]
	if !ok {
		return
	}
	if e.lookups > n {
		e.lookups -= n
		return
	}
	delete(s.nodes, id)
	if e.isDir {
		s.records.Remove(id)
	}
	if e.shared {
		delete(s.byKey, e.key)
	}
}

func newOpen(h Handle, by *Opener, node uint64, key string, in *fuse.InHeader, flags uint32) *open {
	st, ok := h.(Streamer)
	o := &open{
		h: h, flags: flags, by: by, key: key, stream: ok && st.Stream(), nonBlocking: flags&unix.O_NONBLOCK != 0,
		node: node, opener: in.Pid, uid: in.Uid, writes: writes(flags),
	}
	if _, ok := h.(Conversation); ok && flags&unix.O_ACCMODE == unix.O_RDWR {
		if r, ok := h.(Reader); ok {
			o.replay = &replay{from: r, key: key}
		}
	}
	return o
}

func (s *Server) addHandle(o *open) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastHandle++
	o.number = s.lastHandle
	s.handles[o.number] = o
	s.completers.add(o.number, o)
	s.held.add(o)
}

func (s *Server) handle(fh uint64) (*open, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o, ok := s.handles[fh]
	return o, ok
}

// noteSettling remembers that h has a change on its way.
func (s *Server) noteSettling(o *open) {
	st, ok := o.h.(Settler)
	if !ok {
		return
	}
	done := st.Settling()
	if done == nil {
		return
	}
	wait := SettleWait
	if p, ok := st.(pauser); ok && p.awaitsPause() {
		wait = commandPause + commitWait
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.settling = slices.DeleteFunc(s.settling, func(w settling) bool { return w.open == o })
	s.settling = append(s.settling, settling{o, room(o.key), done, time.Now().Add(wait)})
	s.unsettled.Store(int64(len(s.settling)))
}

// jobViews are the other trees in which a job that was just submitted has a name.
var jobViews = []string{"debug", "log", "metrics", "proc", "svc", "trace"}

// settle waits for the changes that are on their way in the room of key.
func (s *Server) settle(ctx context.Context, key string) {
	s.awaitResumedAll(ctx, s.settlers)
	if s.unsettled.Load() == 0 {
		return
	}
	now, name := time.Now(), room(key)
	var waits []settling
	s.mu.Lock()
	kept := s.settling[:0]
	for _, w := range s.settling {
		select {
		case <-w.done:
			continue
		default:
		}
		if now.After(w.until.Add(commitWait)) {
			continue
		}
		kept = append(kept, w)
		forJob := w.room == "auth" && name == "jobs" // a spec may name the secret that was just written
		if w.room == name || forJob || w.room == "jobs" && slices.Contains(jobViews, name) {
			waits = append(waits, w)
		}
	}
	clear(s.settling[len(kept):])
	s.settling = kept
	s.unsettled.Store(int64(len(kept)))
	s.mu.Unlock()
	for _, w := range waits {
		if w.await(ctx, w.until); w.open.released.Load() {
			w.await(ctx, w.until.Add(commitWait))
		}
	}
}

func (w settling) await(ctx context.Context, until time.Time) {
	select {
	case <-w.done:
	case <-time.After(time.Until(until)):
	case <-ctx.Done():
	}
}

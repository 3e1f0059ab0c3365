package synth

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"missingos/fs/locktable"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// suspendWorkers is how many handles of one connection are suspended at a time.
const suspendWorkers = 256

// How a handle outlives the daemon (docs/design/restart.md), each optional. One without either fails with ESTALE.
type (
	// A Suspender outlives a planned restart. The next daemon opens its file again, with the same flags but for
	// O_CREAT, O_EXCL and O_TRUNC, and that Open finds the state with [Resumed]. If it fails with dc.Unavailable it is
	// repeated. A handle that embeds a Suspender and adds state must have its own Suspend.
	Suspender interface {
		// Suspend is called in place of Release, while no other call runs. It ends the handle's goroutines, and gives
		// up nothing that the handle holds in the cluster. The state is JSON, from handover.Marshal, or nil if a plain
		// open continues the handle. If it fails, Release follows.
		Suspend(ctx context.Context) (state json.RawMessage, err error)
	}
	// A Reopenable outlives a crash too, while a plain open of its file would continue it. Reopenable is asked after
	// each call on the handle, and must not block. A handle that has been locked or fenced is never reopened.
	Reopenable interface {
		Reopenable() bool
	}
	// A Recoverable is a [Reopenable] that needs a small state, which its file's Open finds with [Resumed]. The state
	// should seldom change, since each change is recorded.
	Recoverable interface {
		CrashState() (state json.RawMessage, ok bool)
	}
	// A Reopener is a Dir that resumes the handles of files which Lookup does not find, such as removed ones. If
	// the file's directory is gone too, the nearest one that is left is asked, and name is the path from there.
	Reopener interface {
		Reopen(ctx context.Context, name string, flags uint32) (Node, Handle, error)
	}
)

// Saved is what a [Server] leaves to the next daemon.
type Saved struct {
	Nodes    []savedNode
	Handles  []savedHandle
	Dirs     []savedDir
	Locks    []savedLocks      `json:",omitempty"`
	Polls    bool              `json:",omitempty"` // the kernel sends POLL
	Repeated map[uint32][]byte `json:",omitempty"` // the keys of Server.repeated
}

// A savedNode has bytes for strings, since names need not be UTF-8.
type savedNode struct {
	ID       uint64
	Key      []byte
	Path     []byte
	Unknown  bool `json:",omitempty"`
	Alone    bool `json:",omitempty"` // see [Parallel]
	IsDir    bool `json:",omitempty"`
	Lookups  uint64
	Anchored bool     `json:",omitempty"`
	Data     uint64   `json:",omitempty"` // of its route
	Names    [][]byte `json:",omitempty"`
}

type savedHandle struct {
	Number, Node uint64
	Flags        uint32
	By           SavedOpener
	Thread, UID  uint32
	State        json.RawMessage `json:",omitempty"`
	// Lost says why the handle cannot be resumed. Harmless says that it was open only for reading, and not locked.
	Lost     string `json:",omitempty"`
	Harmless bool   `json:",omitempty"`

	Polled      uint64    `json:",omitempty"` // see poller.kh
	HeedsFcntl  bool      `json:",omitempty"` // see poller.ignoresFcntl
	Draining    bool      `json:",omitempty"` // see poller.draining
	Unsized     bool      `json:",omitempty"` // the kernel's size has been raised
	Settling    bool      `json:",omitempty"` // see [Settler]
	Fence       *dc.Fence `json:",omitempty"`
	Locked      bool      `json:",omitempty"`
	LockedAt    uint64    `json:",omitempty"`
	Locker      uint32    `json:",omitempty"`
	Owners      []uint64  `json:",omitempty"`
	ReplayStart int64     `json:",omitempty"`
	Replay      []byte    `json:",omitempty"`
}

// A savedDir has the page that its reader is in, so that positions keep their meaning.
type savedDir struct {
	Number, Node uint64
	By           SavedOpener
	Loaded, Last bool
	Base         uint64
	Page         []savedEntry
}

type savedEntry struct {
	Name          []byte
	Ino           uint64
	IsDir, IsLink bool `json:",omitempty"`
}

// savedLocks are those of a file that hold only in this mount.
type savedLocks struct {
	Key   []byte
	Locks []locktable.Lock
}

// Suspend is [Server.Close] for a planned restart. The server must serve no more.
func (s *Server) Suspend(ctx context.Context) (saved Saved) {
	select {
	case <-s.allResumed():
	case <-time.After(dc.OpTimeout / 2):
	case <-ctx.Done():
	}
	s.stopResuming()
	s.abandonCreations()
	s.mu.Lock()
	handles, dirs := s.handles, s.dirs
	s.handles, s.dirs = map[uint64]*open{}, map[uint64]*dirHandle{}
	s.held = heldInodes{}
	saved.Handles = slices.Collect(maps.Values(s.lost))
	for id, e := range s.nodes {
		saved.Nodes = append(saved.Nodes, e.save(id))
	}
	settling := s.settling
	saved.Polls, saved.Repeated = s.polls.Load(), map[uint32][]byte{}
	for thread, r := range s.repeated {
		saved.Repeated[thread] = []byte(r.key)
	}
	s.mu.Unlock()
	saved.Handles = append(saved.Handles, s.suspendHandles(ctx, handles, settling)...)
	locked := map[string]bool{}
	for _, o := range handles {
		if locks := append(s.locks.Held(o.key, true), s.locks.Held(o.key, false)...); len(locks) > 0 && !locked[o.key] {
			locked[o.key] = true
			saved.Locks = append(saved.Locks, savedLocks{[]byte(o.key), locks})
		}
	}
	for number, d := range dirs {
		saved.Dirs = append(saved.Dirs, d.save(number))
		if d.release != nil {
			d.release()
		}
	}
	return saved
}

// suspendHandles suspends many at a time, since some call the cluster.
func (s *Server) suspendHandles(ctx context.Context, handles map[uint64]*open, flushed []settling) []savedHandle {
	settles := map[*open]bool{}
	for _, w := range flushed {
		settles[w.open] = true
	}
	all := slices.Collect(maps.Values(handles))
	saved := make([]savedHandle, len(all))
	var workers errgroup.Group
	workers.SetLimit(suspendWorkers)
	for i, o := range all {
		workers.Go(func() error {
			saved[i] = s.suspendHandle(ctx, o)
			saved[i].Settling = settles[o]
			return nil
		})
	}
	_ = workers.Wait() // none fails
	return saved
}

func (s *Server) suspendHandle(ctx context.Context, o *open) savedHandle {
	o.poll.pause()
	saved := o.save()
	if h, ok := o.h.(Suspender); ok {
		timeout := dc.OpTimeout
		if deadline, ok := ctx.Deadline(); ok {
			timeout = max(min(timeout, time.Until(deadline)), 1)
		}
		ctx, done := s.door.ResumeContext(saved.By, timeout)
		defer done()
		var err error
		if saved.State, err = h.Suspend(o.fenced(ctx)); err == nil {
			return saved
		}
		saved.State, saved.Lost = nil, asText(err)
	} else if saved.State, ok = o.crashState(); !ok {
		saved.Lost = "this kind of file cannot be kept open"
	}
	o.h.Release()
	return saved
}

func (e *entry) save(id uint64) savedNode {
	n := savedNode{
		ID: id, Key: []byte(e.key), Path: []byte(e.place.path), Unknown: e.place.unknown, Alone: !e.shared,
		IsDir: e.isDir, Lookups: e.lookups, Anchored: e.anchored,
	}
	for r := e.place.route; r != nil; r = r.parent {
		if n.Data = r.data; r.data == 0 {
			n.Names = append(n.Names, []byte(r.name))
		}
	}
	slices.Reverse(n.Names)
	return n
}

// save describes the handle without the state of its room. No request may be using it.
func (o *open) save() savedHandle {
	saved := o.describe()
	saved.Fence, saved.Locked, saved.LockedAt = o.fence.Load(), o.locked.Load(), o.lockedAt
	saved.Locker, saved.Owners = o.locker.Load(), slices.Collect(maps.Keys(o.owners))
	saved.Polled, saved.HeedsFcntl, saved.Draining = o.poll.kh, !o.poll.ignoresFcntl, o.poll.draining
	saved.Harmless = !o.writes && !saved.Locked
	if o.replay != nil {
		saved.ReplayStart, saved.Replay = o.replay.start, o.replay.kept
	}
	return saved
}

func (o *open) describe() savedHandle {
	return savedHandle{
		Number: o.number, Node: o.node, Flags: o.flags, By: o.by.Save(), Thread: o.opener, UID: o.uid,
		Unsized: o.user.pageState().Raised,
	}
}

func (d *dirHandle) save(number uint64) savedDir {
	saved := savedDir{Number: number, Node: d.node, By: d.by.Save(), Loaded: d.loaded, Last: d.last, Base: d.base}
	for _, e := range d.page {
		if e.Ino == 0 {
			e.Ino = inode(e.Key)
		}
		saved.Page = append(saved.Page, savedEntry{[]byte(e.Name), e.Ino, e.IsDir, e.IsLink})
	}
	return saved
}

// A crashRecord is a directory that the kernel knows, or a [Reopenable] handle with its file.
type crashRecord struct {
	Node   savedNode
	Handle *savedHandle `json:",omitempty"`
}

// recordDir lets a working directory and a bind mount outlive a crash.
func (s *Server) recordDir(id uint64, e *entry) {
	if s.records != nil {
		text, _ := handover.Marshal(crashRecord{Node: e.save(id)}) // it has no strings
		s.records.Put(id, text)
	}
}

// record notes whether a handle could be reopened after a crash. It must come before the answer to a call that has
// changed that.
func (s *Server) record(o *open) {
	if s.records == nil {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	state, reopenable := o.crashState()
	if reopenable = reopenable && !o.locked.Load() && o.fence.Load() == nil; !reopenable {
		if o.recorded {
			o.recorded = false
			s.records.Remove(o.number)
		}
		return
	}
	if o.recorded && bytes.Equal(state, o.recordedState) {
		return
	}
	o.recorded, o.recordedState = true, state
	r := crashRecord{Handle: new(o.describe())}
	r.Handle.State = state
	s.mu.Lock()
	if e := s.nodes[o.node]; e != nil {
		r.Node = e.save(o.node)
	}
	s.mu.Unlock()
	if text, err := handover.Marshal(r); r.Node.ID != 0 && err == nil {
		s.records.Put(o.number, text)
	} else {
		s.records.Remove(o.number)
	}
}

func (o *open) crashState() (state json.RawMessage, ok bool) {
	switch h := o.h.(type) {
	case Recoverable:
		return h.CrashState()
	case Reopenable:
		return nil, h.Reopenable()
	}
	return nil, false
}

// Stopping tells whether the connection of ctx is being closed or suspended, so that no further request may arrive.
func Stopping(ctx context.Context) bool {
	v, ok := ctx.Value(visitKey{}).(visit)
	return ok && v.door.ending.Load()
}

// A SavedError is an error in the state of a [Suspender].
type SavedError struct {
	Kind dc.Kind
	Text string
}

// SaveError returns nil for nil.
func SaveError(err error) *SavedError {
	if err == nil {
		return nil
	}
	return &SavedError{dc.KindOf(err), asText(err)}
}

// Restore returns nil for nil.
func (e *SavedError) Restore() error {
	if e == nil {
		return nil
	}
	return dc.Errorf(e.Kind, "", "", "%s", e.Text)
}

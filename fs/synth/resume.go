package synth

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/retry"
)

// resumeWorkers is how many handles of one connection are opened again at a time.
const resumeWorkers = 32

// A Resumption is what a [Server] gets from earlier daemons.
type Resumption struct {
	Saved *Saved // nil unless the last one has suspended the connection
	// Records has what outlives a crash, and is kept up to date from now on. Optional.
	Records *handover.Section
	// Control gives the .dc of a directory of /dc/data. Optional.
	Control func(dir uint64) Dir
	// Lost is told of each handle that cannot be resumed. Optional.
	Lost func(handle uint64)
	// Done is called when all handles have been resumed or lost.
	Done func()
}

// inheritance is the part of a [Server] that continues the work of earlier daemons.
type inheritance struct {
	firstHandle uint64 // lower numbers were given out by an earlier daemon
	// Set by Resume.
	records  *handover.Section
	control  func(dir uint64) Dir
	cancel   context.CancelFunc
	resumed  chan struct{}
	ofNode   map[uint64][]uint64 // the numbers of the inherited handles
	settlers []uint64            // the handles that may have a change on its way

	// Under Server.mu.
	resuming map[uint64]chan struct{} // closed when the handle has been resumed or lost
	lost     map[uint64]savedHandle
}

// A route is the look-ups that have led to a node. The first is in the root, or is the .dc of a directory of /dc/data.
type route struct {
	parent *route
	name   string
	data   uint64
}

// Resume must come before the first request. It opens the handles again in the background, while requests for them
// wait. Nodes are looked up again when they are used.
func (s *Server) Resume(r Resumption) {
	s.records, s.control, s.resumed = r.Records, r.Control, make(chan struct{})
	s.resuming, s.lost = map[uint64]chan struct{}{}, map[uint64]savedHandle{}
	saved := r.Saved
	if saved == nil {
		saved = recovered(r.Records)
	}
	if s.wakePollers(saved.Handles); saved.Polls {
		s.ExpectPolls()
	}
	for thread, key := range saved.Repeated {
		s.expectRepeat(thread, string(key))
	}
	for _, n := range saved.Nodes {
		s.inherit(n)
	}
	for _, file := range saved.Locks {
		for _, l := range file.Locks {
			_ = s.locks.Lock(context.Background(), string(file.Key), l, false) // they did not conflict before
		}
	}
	var ctx context.Context
	ctx, s.cancel = context.WithTimeout(context.Background(), dc.JobRestartLease)
	s.ofNode = map[uint64][]uint64{}
	for _, h := range saved.Handles {
		s.resuming[h.Number], s.ofNode[h.Node] = make(chan struct{}), append(s.ofNode[h.Node], h.Number)
		if h.Settling {
			s.settlers = append(s.settlers, h.Number)
		}
	}
	for _, d := range saved.Dirs {
		s.resuming[d.Number] = make(chan struct{})
	}
	var all sync.WaitGroup
	turns := make(chan struct{}, resumeWorkers)
	run := func(h savedHandle, open func(context.Context) error) {
		all.Go(func() {
			if err := s.persist(ctx, turns, h.By, open); !s.finishResuming(h, err) && r.Lost != nil {
				r.Lost(h.Number)
			}
		})
	}
	for _, h := range saved.Handles {
		run(h, func(ctx context.Context) error { return s.resumeHandle(ctx, h) })
	}
	for _, d := range saved.Dirs {
		h := savedHandle{Number: d.Number, Node: d.Node, By: d.By}
		run(h, func(ctx context.Context) error { return s.resumeDir(ctx, d) })
	}
	go func() {
		all.Wait()
		s.cancel()
		close(s.resumed)
		r.Done()
	}()
}

// recovered is what a daemon that has crashed has left.
func recovered(records *handover.Section) *Saved {
	saved := new(Saved)
	for _, text := range records.All() {
		var r crashRecord
		if json.Unmarshal(text, &r) != nil {
			continue
		}
		r.Node.Lookups = 1 // the kernel forgets all of them at once
		saved.Nodes = append(saved.Nodes, r.Node)
		if r.Handle != nil {
			r.Handle.Harmless = !writes(r.Handle.Flags)
			saved.Handles = append(saved.Handles, *r.Handle)
		}
	}
	return saved
}

func (s *Server) inherit(n savedNode) {
	e := &entry{key: string(n.Key), shared: !n.Alone, lookups: n.Lookups, isDir: n.IsDir, anchored: n.Anchored}
	e.place = place{path: string(n.Path), unknown: n.Unknown}
	if n.Data != 0 {
		e.place.route = &route{data: n.Data}
	}
	for _, name := range n.Names {
		e.place.route = &route{parent: e.place.route, name: string(name)}
	}
	if s.nodes[n.ID] = e; e.shared {
		s.byKey[e.key] = n.ID
	}
}

// persist repeats an open while the cluster cannot be reached, until ctx ends.
func (s *Server) persist(
	ctx context.Context, turns chan struct{}, by SavedOpener, open func(context.Context) error,
) error {
	once := func() error {
		turns <- struct{}{}
		defer func() { <-turns }()
		if ctx.Err() != nil {
			return errors.New("the cluster could not be reached in time")
		}
		op, done := s.door.ResumeContext(by, dc.OpTimeout)
		defer done()
		op, cancel := context.WithCancel(op)
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		return open(op)
	}
	for pause := (retry.Backoff{First: 50 * time.Millisecond, Max: time.Second}); ; {
		if err := once(); err == nil || dc.KindOf(err) != dc.Unavailable || !pause.Wait(ctx) {
			return err
		}
	}
}

// finishResuming lets the requests for a handle go on, and tells whether it has been resumed.
func (s *Server) finishResuming(h savedHandle, err error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		h.State, h.Replay, h.Lost = nil, nil, asText(err)
		s.lost[h.Number] = h
		s.records.Remove(h.Number)
	}
	close(s.resuming[h.Number])
	delete(s.resuming, h.Number)
	return err == nil
}

func asText(err error) string { return strings.ToValidUTF8(err.Error(), "?") }

// A resumedState is the state of a [Suspender] in the ctx of the Open that resumes it.
type resumedState struct {
	text  json.RawMessage
	taken bool
}

type resumedKey struct{}

// Resumed returns the state that the handle which is being opened had in the previous daemon. ok is false for any
// other open. An Open that ignores a state is undone, and its handle is stale.
func Resumed[T any](ctx context.Context) (state T, ok bool, err error) {
	r, _ := ctx.Value(resumedKey{}).(*resumedState)
	if r == nil || r.taken {
		return state, false, nil
	}
	r.taken = true
	if err := json.Unmarshal(r.text, &state); err != nil {
		return state, false, dc.Errorf(dc.Stale, "", "", "its state cannot be read: %w", err)
	}
	return state, true, nil
}

// Reopened tells whether the open of ctx continues a handle of an earlier daemon, with a state or without.
func Reopened(ctx context.Context) bool { return resumesOpener(ctx) }

// ResumeWith calls open with a ctx in which [Resumed] finds state, if that is not empty, and fails unless open has
// taken it. It is for a handle whose state includes that of a part of it. undo releases what open has made.
func ResumeWith(ctx context.Context, state json.RawMessage, open func(context.Context) error, undo func()) error {
	r := &resumedState{text: state, taken: len(state) == 0 || string(state) == "null"}
	if err := open(context.WithValue(ctx, resumedKey{}, r)); err != nil || r.taken {
		return err
	}
	undo()
	return dc.Errorf(dc.Stale, "", "", "this version cannot continue it")
}

func (s *Server) resumeHandle(ctx context.Context, saved savedHandle) error {
	if saved.Lost != "" {
		return errors.New(saved.Lost)
	}
	if saved.Fence != nil && !saved.Fence.IsZero() {
		ctx = dc.WithFence(ctx, *saved.Fence)
	}
	var t target
	var h Handle
	err := ResumeWith(ctx, saved.State, func(ctx context.Context) (err error) {
		t, h, err = s.reopen(ctx, saved.Node, saved.Flags&^(unix.O_CREAT|unix.O_EXCL|unix.O_TRUNC))
		return err
	}, func() { h.Release() })
	if err != nil {
		return err
	}
	by, err := s.mayOpen(ctx, t, saved.Flags)
	if err != nil {
		h.Release()
		return err
	}
	caller := &fuse.InHeader{Caller: fuse.Caller{Owner: fuse.Owner{Uid: saved.UID}, Pid: saved.Thread}}
	o := newOpen(h, by, saved.Node, t.Key(), caller, saved.Flags)
	o.number, o.lockedAt, o.owners = saved.Number, saved.LockedAt, map[uint64]struct{}{}
	o.user = s.addUser(saved.Node, caller, saved.Flags&^unix.O_TRUNC, saved.Unsized)
	o.user.resumed()
	o.poll.kh, o.poll.ignoresFcntl, o.poll.draining = saved.Polled, !saved.HeedsFcntl, saved.Draining
	o.fence.Store(saved.Fence)
	o.locked.Store(saved.Locked)
	o.locker.Store(saved.Locker)
	for _, owner := range saved.Owners {
		o.owners[owner] = struct{}{}
	}
	if o.replay != nil {
		o.replay.start, o.replay.kept = saved.ReplayStart, saved.Replay
	}
	s.records.Remove(o.number)
	s.record(o)
	if saved.Settling {
		s.noteSettling(o)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.handles[o.number] = o
	s.completers.add(o.number, o)
	s.held.add(o)
	return nil
}

// reopen opens the file with an id, through its directory if it is no longer found.
func (s *Server) reopen(ctx context.Context, id uint64, flags uint32) (target, Handle, error) {
	t, err := s.findAgain(ctx, id)
	if f, ok := t.Node.(File); ok {
		h, err := f.Open(ctx, flags)
		return t, h, err
	}
	t, key, _ := s.known(id)
	if err != errGone || t.route == nil || t.route.data != 0 {
		return t, nil, cmp.Or(err, errGone)
	}
	name, above := t.route.name, t.route.parent
	dir, walkErr := s.walk(AsNode(ctx), above)
	for walkErr == errGone && above != nil && above.data == 0 {
		name, above = above.name+"/"+name, above.parent
		dir, walkErr = s.walk(AsNode(ctx), above)
	}
	parent, ok := dir.(Reopener)
	if !ok {
		return t, nil, cmp.Or(walkErr, err)
	}
	n, h, err := parent.Reopen(ctx, name, flags)
	if err != nil {
		return t, nil, err
	}
	if t.Node = n; n.Key() == key {
		s.found(id, n)
	}
	return t, h, nil
}

// findAgain returns the node with an id, which it looks up if only an earlier daemon has.
func (s *Server) findAgain(ctx context.Context, id uint64) (target, error) {
	t, key, ok := s.known(id)
	if !ok {
		return t, errGone
	} else if t.Node != nil {
		return t, nil
	}
	n, err := s.walk(AsNode(ctx), t.route)
	if err != nil {
		return t, err
	} else if n.Key() != key {
		return t, errGone
	}
	return target{s.found(id, n), t.place}, nil
}

var errGone error = dc.Errorf(dc.Stale, "", "", "the file was removed or replaced")

// found returns n, or the node that another request has found first.
func (s *Server) found(id uint64, n Node) Node {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.nodes[id]
	if e == nil {
		return n
	}
	if e.node == nil {
		e.node = n
	}
	return e.node
}

func (s *Server) walk(ctx context.Context, r *route) (Node, error) {
	switch {
	case r == nil:
		return s.root, nil
	case r.data != 0 && s.control != nil:
		return s.control(r.data), nil
	case r.data != 0:
		return nil, errGone
	}
	parent, err := s.walk(ctx, r.parent)
	if err != nil {
		return nil, err
	}
	d, ok := parent.(Dir)
	if !ok {
		return nil, errGone
	}
	n, err := d.Lookup(ctx, r.name)
	if err != nil && dc.KindOf(err) == dc.NotFound {
		return nil, errGone
	}
	return n, err
}

func (s *Server) resumeDir(ctx context.Context, saved savedDir) error {
	t, err := s.findAgain(ctx, saved.Node)
	if err != nil {
		return err
	}
	dir, ok := t.Node.(Dir)
	if !ok {
		return errGone
	}
	by, err := s.mayOpen(ctx, t, unix.O_RDONLY)
	if err != nil {
		return err
	}
	d := newDirHandle(ctx, dir, saved.Node, by)
	d.loaded, d.last, d.base = saved.Loaded, saved.Last, saved.Base
	for _, e := range saved.Page {
		d.page = append(d.page, DirEntry{Name: string(e.Name), Ino: e.Ino, IsDir: e.IsDir, IsLink: e.IsLink})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dirs[saved.Number] = d
	return nil
}

func (s *Server) allResumed() <-chan struct{} {
	if s.resumed == nil {
		return ended.Done()
	}
	return s.resumed
}

func (s *Server) awaitAllResumed() { <-s.allResumed() }

func (s *Server) stopResuming() {
	if s.cancel != nil {
		s.cancel()
	}
	s.awaitAllResumed()
}

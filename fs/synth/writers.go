package synth

import (
	"context"
	"maps"
	"slices"
	"sync"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
)

// Writers are the processes that produce a request: the one that opened the file, those that wrote to it, and the
// ancestors between them, such as a shell that runs one command for each part. The kernel closes the files of a killed
// process as it does those of any other, so only /proc tells that a request may be half of one.
//
// It is safe for concurrent use.
type Writers struct {
	opener uint32
	newest uint32 // the youngest process at the open; 0 if the daemon cannot see the opener's descriptors

	mu        sync.Mutex
	thread    uint32 // of the last write
	processes map[uint32]bool
	killed    bool
	shared    bool // another process than the opener has closed the file
}

// NewWriters begins with the caller of ctx, which is opening the file.
func NewWriters(ctx context.Context) *Writers {
	opener := Process(ctx)
	w := &Writers{opener: opener, processes: map[uint32]bool{opener: true}}
	if HasDescriptor(context.Background(), threadOf(ctx), func(d Descriptor) bool { return d.Inode != 0 }) {
		w.newest = caller.NewestProcess()
	}
	return w
}

// Wrote notes a write by the caller of ctx.
func (w *Writers) Wrote(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	thread := threadOf(ctx)
	if thread == w.thread {
		return
	}
	w.thread = thread
	for range maxAncestors {
		process, parent, ok := caller.StatusOf(thread).Process()
		if !ok || w.processes[process] {
			return
		}
		w.processes[process], thread = true, parent
	}
}

// Closed notes a flush by the caller of ctx, and reports whether one of the writers is known to have been killed.
func (w *Writers) Closed(ctx context.Context) (killed bool) {
	w.noteClose(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.killed = w.killed || caller.Killed(threadOf(ctx)) == caller.Yes && w.processes[Process(ctx)]
	return w.killed
}

// noteClose is enough in place of Closed while no request is being written.
func (w *Writers) noteClose(ctx context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.shared = w.shared || threadOf(ctx) != w.opener && Process(ctx) != w.opener
}

// IsLast is [CloseTracker.IsLast] for a request that must not end early. It is false if the daemon cannot see the
// opener's descriptors. Closed must have been told of every flush.
//
// An heir that is not near the caller, such as an orphan, has the file from a process that has closed it since. So the
// search is widened once any process but the opener has.
func (w *Writers) IsLast(ctx context.Context, t CloseTracker) bool {
	w.mu.Lock()
	shared, closer := w.shared, threadOf(ctx)
	w.mu.Unlock()
	held := func(search context.Context) bool {
		return t.heldAround(search, closer) || shared && t.heldSince(search, closer, w.newest)
	}
	return w.newest != 0 && closer != 0 && caller.Search(caller.CloseTimeout, held) == caller.No
}

func errWriterKilled(path string) error {
	return dc.Errorf(dc.Invalid, "write", path,
		"a writer was killed before it closed the file, so the request may be incomplete; write it again")
}

// End reports whether one of the writers has been killed, and begins the next request.
func (w *Writers) End() (killed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	killed = w.killed
	w.killed, w.thread, w.processes = false, 0, map[uint32]bool{w.opener: true}
	return killed
}

// SavedWriters are [Writers] for the next daemon.
type SavedWriters struct {
	Opener, Thread uint32
	Processes      []uint32
	Killed         bool   `json:",omitempty"`
	Newest         uint32 `json:",omitempty"`
	Shared         bool   `json:",omitempty"`
}

// Save describes w for [SavedWriters.Restore].
func (w *Writers) Save() SavedWriters {
	w.mu.Lock()
	defer w.mu.Unlock()
	return SavedWriters{w.opener, w.thread, slices.Sorted(maps.Keys(w.processes)), w.killed, w.newest, w.shared}
}

// Restore continues the writers that were saved.
func (s SavedWriters) Restore() *Writers {
	w := &Writers{opener: s.Opener, thread: s.Thread, processes: map[uint32]bool{}, killed: s.Killed}
	w.newest, w.shared = s.Newest, s.Shared
	for _, process := range s.Processes {
		w.processes[process] = true
	}
	return w
}

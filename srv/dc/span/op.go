package span

import (
	"slices"
	"sync"
	"syscall"
	"time"

	"missingos/srv/dc/chans"
)

// An Op is one FUSE request that has been answered.
type Op struct {
	ID       ID
	Name     string // "lookup", "write"
	Path     Path
	To       Path // of a rename, link or copy; else zero
	Start    Time
	Took     time.Duration
	Errno    syscall.Errno
	Bytes    uint32 // read or written
	UID, PID uint32
	Process  *Process // nil if the operation was neither kept nor watched, or the process could not be read
	Task     *Task    // nil outside tasks
	Opens    int8     // 1 if it opened a file or directory, -1 if it released one
	Slow     bool
	Failed   bool // with an error that programs do not cause all the time
}

// IsSlow tells whether an operation is kept for its duration. One that waits by design is slow only if a [Request] in
// it was.
func (r *Recorder) IsSlow(id ID, took time.Duration, blocks func() bool) bool {
	return took >= r.Slow() && (!blocks() || r.hasSlowRequest(id))
}

// Watched tells whether there is a [Watcher].
func (r *Recorder) Watched() bool { return r.watchers.Load() != nil }

// RecordOp hands an operation to all that want it. It does not block.
func (r *Recorder) RecordOp(op *Op) {
	if keep := r.keep.Load(); keep != nil && (op.Slow || op.Failed) {
		(*keep)(op)
	}
	remember := op.Task != nil
	if remember {
		op.Task.ops.Add(1)
		op.Task.slowestOps().offer(op)
	}
	if watchers := r.watchers.Load(); watchers != nil {
		for _, w := range *watchers {
			remember = w.offer(op) || remember
		}
	}
	if remember {
		r.ops.add(op.ID.Low, op)
	}
}

// A Watcher queues the operations that it matches. When its queue is full it drops them, and counts that.
type Watcher struct {
	recorder *Recorder
	match    func(*Op) bool
	limit    int
	ready    chan struct{}

	mu      sync.Mutex
	queue   []Op
	dropped uint64
}

// Watch adds a watcher that queues up to limit operations. match runs before the operation's caller has its answer, on
// many goroutines at once, and must not block.
func (r *Recorder) Watch(limit int, match func(*Op) bool) *Watcher {
	w := &Watcher{recorder: r, match: match, limit: limit, ready: make(chan struct{}, 1)}
	r.changeWatchers(func(all []*Watcher) []*Watcher { return append(all, w) })
	return w
}

func (r *Recorder) changeWatchers(change func([]*Watcher) []*Watcher) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []*Watcher
	if old := r.watchers.Load(); old != nil {
		all = slices.Clone(*old)
	}
	if all = change(all); len(all) == 0 {
		r.watchers.Store(nil)
	} else {
		r.watchers.Store(&all)
	}
}

func (w *Watcher) offer(op *Op) bool {
	if !w.match(op) {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) >= w.limit {
		w.dropped++
		return false
	}
	if w.queue = append(w.queue, *op); len(w.queue) == 1 || len(w.queue) == w.limit/4 {
		chans.Wake(w.ready)
	}
	return true
}

// Ready receives when the queue gets its first operation, and again when it is a quarter full.
func (w *Watcher) Ready() <-chan struct{} { return w.ready }

// Take empties the queue, and returns how many operations were dropped after those in it. spare, which may be the
// result of an earlier call, becomes the new queue's memory.
func (w *Watcher) Take(spare []Op) (ops []Op, dropped uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	ops, dropped = w.queue, w.dropped
	w.queue, w.dropped = spare[:0], 0
	return ops, dropped
}

// Close removes the watcher.
func (w *Watcher) Close() {
	w.recorder.changeWatchers(func(all []*Watcher) []*Watcher {
		return slices.DeleteFunc(all, func(other *Watcher) bool { return other == w })
	})
}

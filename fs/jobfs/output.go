package jobfs

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/work"
)

// A growing is something that is appended to, and loses its beginning. Offsets are logical.
type growing interface {
	span(ctx context.Context) (*work.Span, error)
	read(ctx context.Context, dst []byte, off int64) (int, error)
	// generation is 0 for the first run or attempt, and differs for each later one.
	generation() uint32
	// save and restore keep which run or attempt it shows.
	save(*savedWindow)
	restore(savedWindow)
}

// A window shows a growing as a file that begins with what was kept when it was looked up, and from then on only grows: `tail -f` follows it however
// much is dropped meanwhile. So each look-up is an inode of its own.
type window struct {
	job  *job
	key  string
	attr synth.Attr
	of   growing

	mu   sync.Mutex
	seen *work.Span
}

var _ synth.Parallel = (*window)(nil)

func (w *window) Key() string    { return w.key }
func (w *window) Parallel() bool { return true }

// Unlisted implements synth.Unlister: a task that prints what it finds in its own output would never get to the end.
func (w *window) Unlisted(ctx context.Context) bool { return w.job.isCaller(ctx) }

func (w *window) Attr(ctx context.Context) (synth.Attr, error) {
	span, err := w.of.span(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case err == nil && w.seen == nil:
		w.seen = &work.Span{Start: span.GetStart()}
	case errors.Is(err, dc.Denied):
		return w.attr, nil // it can be listed all the same
	case err != nil && (w.seen == nil || !errors.Is(err, dc.Unavailable)): // a follower outlasts the restart of a node
		return w.attr, err
	}
	a := w.attr
	w.seen.End = max(w.seen.End, span.GetEnd())
	a.Size, a.Generation = w.seen.End-w.seen.Start, w.of.generation()
	return a, nil
}

func (w *window) Open(ctx context.Context, flags uint32) (synth.Handle, error) {
	saved, resumed, err := synth.Resumed[savedWindow](ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	if resumed && saved.Seen && w.seen == nil {
		w.seen = &work.Span{Start: saved.Start, End: saved.End}
		w.of.restore(saved)
	}
	return &reader{window: w}, cmp.Or(err, onlyReading(w, flags))
}

// A savedWindow is what an open window shows. It outlives a crash too.
type savedWindow struct {
	Seen       bool
	Start, End int64
	Run        uint64 `json:",omitempty"` // of a jobLog
	Task       []byte `json:",omitempty"` // of a taskOutput: a work.Task
}

// CrashState serves a planned restart too.
func (r *reader) CrashState() (json.RawMessage, bool) {
	w := r.window
	w.mu.Lock()
	saved := savedWindow{Seen: w.seen != nil, Start: w.seen.GetStart(), End: w.seen.GetEnd()}
	w.mu.Unlock()
	w.of.save(&saved)
	state, err := handover.Marshal(saved)
	return state, err == nil
}

// aheadBytes are fetched at once: tail reads 8 KiB at a time, and each fetch asks two nodes.
const aheadBytes = 256 * dc.KiB

// A reader is an open window.
type reader struct {
	window *window
	ahead  atomic.Pointer[piece]
}

type piece struct {
	off  int64
	data []byte
}

func (r *reader) Release() {}

func (r *reader) Read(ctx context.Context, dst []byte, off int64) (int, error) {
	p := r.ahead.Load()
	if p == nil || off < p.off || off+int64(len(dst)) > p.off+int64(len(p.data)) {
		size := len(dst)
		if p != nil && len(p.data) >= size { // else it is at the end
			size = max(size, aheadBytes)
		}
		data := make([]byte, size)
		n, err := r.window.read(ctx, data, off)
		if err != nil {
			return 0, err
		}
		p = &piece{off, data[:n]}
		r.ahead.Store(p)
	}
	return copy(dst, p.data[off-p.off:]), nil
}

func (w *window) read(ctx context.Context, dst []byte, off int64) (n int, err error) {
	w.mu.Lock()
	off += w.seen.GetStart()
	end := w.seen.GetEnd()
	w.mu.Unlock()
	for m := 1; err == nil && m > 0 && n < len(dst); n += m {
		m, err = w.of.read(ctx, dst[n:], off+int64(n))
	}
	if n > 0 || off >= end && errors.Is(err, dc.Unavailable) {
		return n, nil
	}
	return 0, err
}

func (j *job) log(key string) synth.Node {
	return &window{job: j, key: key, attr: j.owned(0o400), of: &jobLog{job: j, run: max(j.id, j.record.Child)}}
}

// jobLog is of a cron job that of its latest run.
type jobLog struct {
	job *job
	run uint64
}

func (l *jobLog) generation() uint32        { return uint32(l.run - l.job.id) }
func (l *jobLog) save(saved *savedWindow)   { saved.Run = l.run }
func (l *jobLog) restore(saved savedWindow) { l.run = saved.Run }

func (l *jobLog) span(ctx context.Context) (*work.Span, error) {
	return l.job.room.archive.LogSpan(ctx, l.run)
}

func (l *jobLog) read(ctx context.Context, dst []byte, off int64) (int, error) {
	return l.job.room.archive.ReadLog(ctx, l.run, dst, off)
}

func (t task) output(key string, stream work.Look_At) synth.Node {
	return &window{job: t.job, key: key, attr: t.job.owned(0o400), of: &taskOutput{task: t, stream: stream}}
}

// A taskOutput is one stream of one attempt: the latest when it was first asked for.
type taskOutput struct {
	task   task
	stream work.Look_At

	mu   sync.Mutex
	last *work.Task
}

func (o *taskOutput) generation() uint32 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return max(o.last.GetAttempt(), 1) - 1
}

func (o *taskOutput) save(saved *savedWindow) {
	o.mu.Lock()
	defer o.mu.Unlock()
	t := &work.Task{Attempt: o.last.GetAttempt(), Node: o.last.GetNode(), Sealed: o.last.GetSealed()}
	saved.Task, _ = proto.Marshal(t) // without it, the latest attempt is shown
}

func (o *taskOutput) restore(saved savedWindow) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t := new(work.Task); proto.Unmarshal(saved.Task, t) == nil {
		o.last = t
	}
}

func (o *taskOutput) attempt(ctx context.Context) (*work.Task, error) {
	now, _, err := o.task.read(ctx)
	o.mu.Lock()
	defer o.mu.Unlock()
	if err == nil && (o.last.GetAttempt() == 0 || o.last.Attempt == now.Attempt) {
		o.last = now
	}
	return o.last, err
}

func (o *taskOutput) sealed(t *work.Task) *work.Span {
	return [...]*work.Span{t.Sealed.Stdout, t.Sealed.Stderr}[o.stream]
}

func (o *taskOutput) span(ctx context.Context) (*work.Span, error) {
	t, err := o.attempt(ctx)
	if err != nil {
		return nil, err
	}
	if t.Sealed != nil {
		return o.sealed(t), nil
	}
	sight, err := o.task.lookAt(ctx, t, &work.Look{At: o.stream})
	return sight.GetSpan(), err
}

func (o *taskOutput) read(ctx context.Context, dst []byte, off int64) (int, error) {
	t, err := o.attempt(ctx)
	switch {
	case err != nil:
		return 0, err
	case t.Sealed == nil:
		sight, err := o.task.lookAt(ctx, t, &work.Look{At: o.stream, Offset: off, Limit: uint32(len(dst))})
		if off >= sight.GetSpan().GetStart() {
			return copy(dst, sight.GetData()), err
		}
	case off >= o.sealed(t).GetEnd():
		return 0, nil
	case off < int64(len(o.sealed(t).Data)):
		return copy(dst, o.sealed(t).Data[off:]), nil
	case off >= o.sealed(t).Start:
		return o.task.job.room.archive.Read(ctx, o.task.attempt(t), o.stream, dst, off)
	}
	return 0, dc.Errorf(dc.Stale, "task.output", o.task.job.record.Name, "the reader is behind the %d MiB that are kept (MaxTaskOutput); open the file again", dc.MaxTaskOutput/dc.MiB)
}

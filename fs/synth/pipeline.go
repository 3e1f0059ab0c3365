package synth

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// PipelineSpec describes a [Pipeline] file whose parsed requests have the type R.
type PipelineSpec[R any] struct {
	Attr  Attr
	Usage string // what a read returns if nothing was written
	Max   int    // the size of the largest request
	// SelfGuarded says that the service judges each path of a request, so the policy is not asked at the open.
	SelfGuarded bool
	// InParts lets a process close a descriptor in the middle of a request without an error, if a read can report it.
	InParts bool
	Parse   func(request []byte) (R, error)
	// Run runs the first of some requests in order, and returns at least one answer. It is called again with the rest.
	Run func(ctx context.Context, requests []R) []Answer
}

// An Answer is the result of one request: a line with its newline, or an error.
type Answer struct {
	Line []byte
	Err  error
}

// Pipeline is a file that takes transactions in JSON and answers each with a line, in order. They run for the opener.
//
// A descriptor that gets one request at a time behaves like one of a [Clone] file: the request runs at the read or the
// close, and a refusal is an errno. It becomes pipelined when a request is written behind an unanswered one. From
// then on requests run without a read, and a refusal is a line. See docs/design/transactions.md.
func Pipeline[R any](key string, s PipelineSpec[R]) File { return &pipelineFile[R]{key, s} }

type pipelineFile[R any] struct {
	key string
	s   PipelineSpec[R]
}

func (f *pipelineFile[R]) Key() string                        { return f.key }
func (f *pipelineFile[R]) Attr(context.Context) (Attr, error) { return f.s.Attr, nil }
func (f *pipelineFile[R]) SelfGuarded() bool                  { return f.s.SelfGuarded }

// Parallel keeps a write that waits from blocking other descriptors.
func (f *pipelineFile[R]) Parallel() bool { return true }

func (f *pipelineFile[R]) Open(ctx context.Context, flags uint32) (Handle, error) {
	h := &pipeline[R]{f: f, flags: flags, changed: make(chan struct{})}
	h.opener = Creating(ctx)
	h.input.Max, h.threads.opener = f.s.Max, threadOf(ctx)
	h.noReader = flags&unix.O_ACCMODE == unix.O_WRONLY
	return h, h.resume(ctx)
}

type pipeline[R any] struct {
	f      *pipelineFile[R]
	flags  uint32
	opener dc.Principal

	mu      sync.Mutex
	changed chan struct{}   // closed and replaced when there is news for a waiter
	caller  context.Context // of the last read or write, without its cancellation; nil before the first
	fence   dc.Fence        // of the last write
	threads threadPair

	input      strict.Splitter
	queue      []queuedRequest
	queueBytes int
	unanswered int // requests in the queue or with the runner
	abandoned  int // the first so many of those get no answer
	answers    answerBuffer
	failure    error // the first refusal that no system call has returned
	stopped    error // why no further request runs

	timer   *time.Timer   // starts the runner
	settled chan struct{} // see Settling
	running bool

	pipelined   bool
	asked       bool // a read has asked for the answer to the single request
	noReader    bool // answers are dropped
	released    bool
	interrupted bool // a signal has ended the last write
	suspending  bool // full answers stop the runner after its batch, and not in it
	crashed     bool // nothing was written since a crash, which may have lost the end of an answer
}

func (h *pipeline[R]) Stream() bool { return true }

// seekable is true for the same reason as with a [Conversation].
func (h *pipeline[R]) seekable() bool { return h.flags&unix.O_ACCMODE == unix.O_RDWR }

// anyPipeline is a pipeline of any type of request.
type anyPipeline interface{ seekable() bool }

// ownsOffsets tells whether a stream is seekable without a replay.
func ownsOffsets(h Handle) bool {
	p, ok := h.(anyPipeline)
	return ok && p.seekable()
}

// writeTimeout is 0 for a pipeline: its write may wait for many batches, each with a deadline of its own.
// The same holds for a long command.
func writeTimeout(h Handle, data []byte) time.Duration {
	if ctl, ok := h.(*ctlHandle); ok && ctl.mayTakeLong(data) {
		return 0
	}
	if _, ok := h.(anyPipeline); ok {
		return 0
	}
	return dc.OpTimeout
}

// Write takes all of data or nothing. It also takes a request that it refuses, so that the close reports it too.
func (h *pipeline[R]) Write(ctx context.Context, data []byte, off int64) (_ int, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	defer func() { h.threads.returned(err) }()
	h.caller, h.fence, h.threads.writer = context.WithoutCancel(ctx), dc.FenceOf(ctx), threadOf(ctx)
	h.crashed = false
	if h.threads.yielded > 0 { // another thread is in the middle of a read
		h.pipelined = true
	}
	if h.asked && !h.pipelined {
		h.restartLocked()
	}
	if h.flags&unix.O_APPEND == 0 {
		h.answers.seek(off)
	}
	err = h.awaitRoomLocked(ctx)
	if h.interrupted = errors.Is(err, context.Canceled); err != nil {
		return 0, err
	}
	h.answers.forgetRead()
	requests := h.input.Split(data)
	h.enqueueLocked(requests)
	if h.pipelined {
		h.startSoonLocked()
	} else if h.input.Len() > h.f.s.Max || len(requests) == 1 && len(requests[0]) > h.f.s.Max {
		h.restartLocked()
		return 0, h.tooLarge(ctx)
	}
	h.notifyLocked()
	if err := h.screenLocked(ctx, requests); err != nil {
		return 0, err
	}
	return len(data), nil
}

// restartLocked forgets the single request and what is left of its answer.
func (h *pipeline[R]) restartLocked() {
	h.unanswered -= len(h.queue)
	h.queue, h.queueBytes, h.abandoned = nil, 0, h.unanswered
	h.input, h.answers = strict.Splitter{Max: h.f.s.Max}, answerBuffer{}
	h.asked, h.failure, h.stopped = false, nil, nil
}

func (h *pipeline[R]) awaitRoomLocked(ctx context.Context) error {
	if h.noReader && h.stopped != nil {
		return h.stopped
	}
	defer beginChange(ctx)()
	for h.unanswered >= dc.MaxTxnsInFlight || h.queueBytes >= dc.MaxCommandBytes {
		if h.answers.full() {
			if h.threads.yielded < dc.TxnThreadWait && h.sharedLocked(ctx) {
				return h.yieldLocked(ctx)
			}
			return h.answersFull(ctx)
		}
		if err := h.awaitRunnerLocked(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (h *pipeline[R]) answersFull(ctx context.Context) error {
	return dc.Errorf(dc.TooLarge, "write", PathOf(ctx, h.f.key),
		"%d MiB of answers are unread (MaxTxnAnswerBytes): read them and try again", dc.MaxTxnAnswerBytes/dc.MiB)
}

// Read returns the answers that there are, and waits for the next if there is none. It returns 0 if none is due.
func (h *pipeline[R]) Read(ctx context.Context, dst []byte, off int64) (_ int, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	defer func() { h.threads.returned(err) }()
	if h.threads.reader = threadOf(ctx); h.crashed {
		return 0, errCrashed("read", PathOf(ctx, h.f.key))
	}
	if h.seekable() && !h.answers.seek(off) {
		return 0, dc.Errorf(dc.Invalid, "read", PathOf(ctx, h.f.key),
			"answers must be read in order: offset %d is outside the part that can be read now", off)
	}
	if h.idleLocked() {
		h.enqueueLocked(h.input.Complete())
	}
	if h.idleLocked() && h.expectsWriteLocked(ctx) {
		return 0, h.yieldLocked(ctx)
	}
	if h.idleLocked() && !(h.pipelined && h.input.InLine()) {
		h.enqueueLocked(h.input.End())
	}
	if h.caller == nil {
		h.answers.add([]byte(h.f.s.Usage))
	}
	h.caller, h.asked = context.WithoutCancel(ctx), true
	if err := h.awaitAnswerLocked(ctx); err != nil {
		return 0, err
	}
	if !h.pipelined {
		// An errno, or a part of an answer whose rest the next write drops, would be wrong beside a writing thread.
		partial := h.answers.next == 0 && h.answers.unread() > len(dst)
		if (h.failure != nil || partial) && h.expectsWriteLocked(ctx) {
			return 0, h.yieldLocked(ctx)
		}
		if err := h.failure; err != nil {
			h.restartLocked()
			return 0, err
		}
	}
	if h.answers.full() {
		h.notifyLocked()
	}
	return h.answers.read(dst, off), nil
}

func (h *pipeline[R]) idleLocked() bool {
	return h.unanswered == h.abandoned && h.answers.unread() == 0
}

func (h *pipeline[R]) awaitAnswerLocked(ctx context.Context) (err error) {
	defer beginChange(ctx)() // few programs expect EINTR from a stray signal here
	for err == nil && h.answers.unread() == 0 && !h.idleLocked() {
		if h.pipelined && h.sharedLocked(ctx) { // or the threads would take turns, with one request in each batch
			if h.threads.yielded > minYieldPause { // the writer has let two chances pass
				h.startLocked()
			}
			return h.yieldLocked(ctx)
		}
		err = h.awaitRunnerLocked(ctx)
	}
	return err
}

// Flush reports a request that is malformed or incomplete, and keeps it: another process may still complete it. If
// nobody can read the answers, it runs the requests and reports the first refusal.
func (h *pipeline[R]) Flush(ctx context.Context) (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.enqueueLocked(h.input.Complete())
	switch {
	case h.noReader && !h.interrupted:
		err = h.syncLocked(context.WithoutCancel(ctx)) // each batch has a deadline
	case h.pipelined: // no signal ends a close, so it must not wait long
		brief, cancel := context.WithTimeout(ctx, InterruptGrace)
		defer cancel()
		if err = h.syncLocked(brief); !h.noReader {
			err = nil // the answers tell
		}
	case len(h.queue) > 0:
		_, err = h.parse(ctx, h.queue[0].text)
	}
	if err == nil && h.input.Len() > 0 && (h.noReader || !h.f.s.InParts) {
		_, err = h.parse(ctx, h.input.Pending())
	}
	return err
}

// Sync waits until the requests of a pipelined descriptor have run.
func (h *pipeline[R]) Sync(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.pipelined {
		return nil
	}
	return h.syncLocked(ctx)
}

func (h *pipeline[R]) syncLocked(ctx context.Context) error {
	for h.unanswered > 0 {
		if h.answers.full() {
			return h.answersFull(ctx)
		}
		if err := h.awaitRunnerLocked(ctx); err != nil && ctx.Err() != nil {
			return dc.Errorf(dc.KindOf(err), "commit", PathOf(ctx, h.f.key),
				"%d requests have no answer yet, and their outcome is unknown (see dcctl status)", h.unanswered)
		}
	}
	if !h.noReader {
		return h.stopped
	}
	err := h.failure
	if h.failure = nil; !h.pipelined {
		h.stopped = nil
	}
	return err
}

// Settling implements [Settler].
func (h *pipeline[R]) Settling() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.unanswered > 0 && h.settled == nil {
		h.settled = make(chan struct{})
	}
	return h.settled
}

// Close runs the complete requests that are left.
func (h *pipeline[R]) Close(ctx context.Context) (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	unreported := h.f.s.InParts && !h.noReader && h.input.Len() > 0
	if h.finishLocked(ctx); unreported {
		_, err = h.parse(ctx, h.input.Pending())
	}
	return err
}

// Release drops the requests that are left. There are some only if the daemon ends, or the opener is refused by now.
func (h *pipeline[R]) Release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stopped = dc.Errorf(dc.Stale, "commit", h.f.key,
		"the request was not run: the mount has ended, or the opener has lost access to the file")
	h.finishLocked(context.Background())
}

func (h *pipeline[R]) finishLocked(ctx context.Context) {
	h.released, h.noReader, h.answers = true, true, answerBuffer{}
	h.notifyLocked()
	for h.startLocked(); h.running; h.startLocked() {
		dc.Progress(ctx)
		h.waitLocked(nil, nil)
	}
	h.settleLocked()
}

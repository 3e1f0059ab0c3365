package synth

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
)

// CloneSpec describes a [Clone] file.
type CloneSpec struct {
	Attr Attr // owner, times and permission bits (0: 0666)
	// Validate looks at a request when a descriptor that it was written to is closed, so that cp, tee and cat report a bad one. Optional.
	// It may see a request that is not complete yet (a process that inherited the descriptor has exited) and changes nothing.
	Validate func(ctx context.Context, request []byte) error
	// Screen looks at the whole lines that were written so far to a descriptor that cannot read, so that echo reports a
	// bad request. It fails only if Validate would refuse every request that begins with them. Optional: for a
	// Question, the default is those errors of Validate that are [strict.Final].
	Screen func(ctx context.Context, lines []byte) error
	// Commit does what the request asks and gives the answer to read; nil is an empty answer. ctx ends when Commit returns: a
	// Source that works on in the background starts from context.WithoutCancel, as [Pipe] does. An error of a commit
	// that no read or close is waiting for goes to /dc/.dc/errors.
	Commit func(ctx context.Context, request []byte) (Source, error)
	// Wrote is told of each write, with the ctx of the writer. Optional.
	Wrote func(ctx context.Context)
	// Resumes says that a Commit which answers dc.Again or dc.Interrupted has done nothing: the next read tries the request again.
	Resumes bool
	// AsOpener runs Commit for who opened the file, with its supplementary groups, and not for who reads the answer. It is
	// for requests that are checked against the modes of other files.
	AsOpener bool
	// Question says that no request changes anything, so a task may write one under a read-only mount.
	Question bool
	// Repeatable is for a Question, and means what it does in a [StreamSpec].
	Repeatable bool
	// Writers are those whom Wrote tells. They are saved and restored with the handle. Optional.
	Writers *Writers
	// Empty says that reading without having written is a request too (a watch without conditions). Otherwise that reads Usage.
	Empty bool
	// Ends is for the answer to that request, and means what it does in a [StreamSpec].
	Ends bool
	// Usage is the text that tells how to use the file, with a final newline.
	Usage string
	// Max is the largest request; 0 means dc.MaxSpecBytes.
	Max int
	// Larger is asked when a request is about to exceed the limit. It returns the limit that holds now, and what to
	// tell a writer who exceeds that too. Optional.
	Larger func(ctx context.Context) (maxBytes int, advice string)
}

// Clone is a file that each opener has to itself: write a request in as many writes as it takes, then read the answer on the same
// descriptor (`exec 3<>F; cat req >&3; cat <&3`). The first read commits the request; so does the last close without
// having read (`cp req F`). A write after that begins a new request. Offsets mean nothing.
func Clone(key string, s CloneSpec) File {
	if s.Attr.Mode == 0 {
		s.Attr.Mode = 0o666
	}
	if s.Max == 0 {
		s.Max = dc.MaxSpecBytes
	}
	s.Attr.IsDir, s.Attr.Size = false, 0
	return &cloneFile{key: key, s: s}
}

type cloneFile struct {
	key string
	s   CloneSpec
}

func (f *cloneFile) Key() string                        { return f.key }
func (f *cloneFile) Attr(context.Context) (Attr, error) { return f.s.Attr, nil }

// Question implements [Questioner].
func (f *cloneFile) Question() bool { return f.s.Question }

func (f *cloneFile) Open(ctx context.Context, flags uint32) (Handle, error) {
	if f.s.AsOpener {
		ctx = WithGroups(ctx)
	}
	h := &cloneHandle{f: f, opener: context.WithoutCancel(ctx), turn: make(chan struct{}, 1)}
	h.turn <- struct{}{}
	h.maxBytes = f.s.Max
	h.writeOnly = flags&unix.O_ACCMODE == unix.O_WRONLY
	if h.writers, h.closes = f.s.Writers, NewCloseTracker(ctx, f.key); h.writers == nil && !f.s.Question {
		h.writers = NewWriters(ctx)
	}
	return h, h.resume(ctx)
}

type cloneHandle struct {
	f      *cloneFile
	opener context.Context // the opener's principal, for a commit by release
	turn   chan struct{}   // holds a token while nobody commits or replaces the answer

	writers *Writers     // nil for a Question
	closes  CloseTracker // guarded by the turn
	broken  error        // why a part of the request is missing, until a read reports it; changed with the turn and mu

	interrupted bool // the last request's commit was cancelled, and its outcome is unknown; guarded by the turn

	crashed bool // nothing was written since a crash, which may have lost the end of an answer; guarded by the turn

	maxBytes int    // of a request; guarded by the turn, like advice
	advice   string // see CloneSpec.Larger

	writeOnly bool
	screened  int // bytes of the request, each as often as it was looked at; guarded by the turn

	// writing is true from a write until a close. A release without a close is the daemon's end, and the request may be half of one.
	writing atomic.Bool

	mu       sync.Mutex
	request  []byte
	fence    dc.Fence      // that it was written under
	resumed  bool          // request is one that a read has tried: only another read commits it
	dirty    bool          // request has bytes that were neither committed nor refused
	refused  bool          // the last validation failed: closing the file must not commit it
	settled  chan struct{} // not nil from a successful validation until the commit
	answer   *cursor       // what reads give, once committed
	early    bool          // a poll has asked question, and no read has; see AwaitData
	question []byte        // the request of answer, if the file is a Question
}

func (h *cloneHandle) Stream() bool  { return true }
func (h *cloneHandle) Conversation() {}

func (h *cloneHandle) Write(ctx context.Context, data []byte, _ int64) (int, error) {
	if err := h.lock(ctx); err != nil {
		return 0, err
	}
	defer h.unlock()
	if h.f.s.Larger != nil && len(h.request)+len(data) > h.maxBytes {
		h.maxBytes, h.advice = h.f.s.Larger(ctx)
	}
	err := h.add(ctx, data)
	if err == nil {
		err = h.screen(ctx, data)
	}
	if err != nil {
		return 0, err
	}
	return len(data), nil
}

// add appends data to the request. The caller holds the turn.
func (h *cloneHandle) add(ctx context.Context, data []byte) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.broken != nil {
		return h.broken
	}
	if h.answer != nil { // a new request
		if !h.answer.close() {
			return dc.Errorf(dc.Busy, "write", PathOf(ctx, h.f.key),
				"the answer to the last request is still being read")
		}
		if h.answer, h.request = nil, nil; h.early {
			h.request, h.early = h.question, false
		}
	}
	h.interrupted, h.crashed = false, false
	if h.fence = dc.FenceOf(ctx); h.resumed {
		h.request, h.resumed = nil, false
	}
	if len(h.request)+len(data) > h.maxBytes {
		return h.refuseTooLargeLocked(ctx, len(data))
	}
	if h.writers != nil {
		h.writers.Wrote(ctx)
		h.closes.Wrote(ctx, anyPosition)
	}
	h.request = append(h.request, data...)
	h.dirty, h.refused = true, false
	h.writing.Store(true)
	if h.f.s.Wrote != nil {
		h.f.s.Wrote(ctx)
	}
	return nil
}

func (h *cloneHandle) Read(ctx context.Context, dst []byte, _ int64) (int, error) {
	if err := h.lock(ctx); err != nil {
		return 0, err
	}
	answer, err := h.answerOf(ctx)
	h.unlock()
	if err != nil {
		return 0, err
	}
	return answer.read(ctx, dst)
}

// answerOf commits the request if that has not been done, and gives the answer. The caller holds the turn.
func (h *cloneHandle) answerOf(ctx context.Context) (*cursor, error) {
	h.mu.Lock()
	answer, dirty := h.answer, h.dirty || h.resumed
	h.early = false
	h.mu.Unlock()
	switch {
	case answer != nil:
		return answer, nil
	case h.broken != nil:
		h.mu.Lock()
		defer h.mu.Unlock()
		err := h.broken
		h.broken = nil
		return nil, err
	case h.crashed:
		return nil, errCrashed("read", PathOf(ctx, h.f.key))
	case !dirty && h.interrupted: // a program that repeats the read after EINTR must not take the usage for an answer
		return nil, dc.Errorf(dc.Unavailable, "read", PathOf(ctx, h.f.key),
			"the request was interrupted, and may have taken effect")
	case !dirty && !h.f.s.Empty:
		return h.setAnswer(Bytes([]byte(h.f.s.Usage))), nil
	}
	defer beginChange(ctx)()
	if err := ctx.Err(); err != nil {
		return nil, err // the next read commits the request
	}
	bounded, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	src, err := h.commit(bounded)
	if err != nil {
		h.interrupted = dirty && ctx.Err() != nil
		return nil, err
	}
	return h.setAnswer(src), nil
}

// commit hands the request in, once: a refused one is gone. The caller holds the turn.
func (h *cloneHandle) commit(ctx context.Context) (Source, error) {
	h.mu.Lock()
	request := h.request
	h.request, h.dirty = nil, false
	if h.f.s.Question {
		h.question = request
	}
	if !h.fence.IsZero() {
		ctx = dc.WithFence(ctx, h.fence)
	}
	h.mu.Unlock()
	if opener, ok := dc.PrincipalOf(h.opener); ok && h.f.s.AsOpener {
		ctx = AsOpener(ctx, opener)
	}
	ctx = span.WithBlocking(ctx, false) // the read that asks may wait by design, but the request is bounded
	s := span.From(ctx).Start(span.Request)
	src, err := h.f.s.Commit(span.With(ctx, s.Context()), request)
	s.End(err)
	if h.writers != nil {
		h.writers.End()
	}
	h.mu.Lock()
	if h.resumed = h.f.s.Resumes && (errors.Is(err, dc.Again) || errors.Is(err, dc.Interrupted)); h.resumed {
		h.request = request
	}
	if h.settled != nil {
		close(h.settled)
		h.settled = nil
	}
	h.mu.Unlock()
	if src == nil {
		src = Bytes(nil)
	}
	return src, err
}

func (h *cloneHandle) setAnswer(src Source) *cursor {
	c := newCursor(src)
	h.mu.Lock()
	h.answer = c
	h.mu.Unlock()
	return c
}

func (h *cloneHandle) lock(ctx context.Context) error {
	select {
	case <-h.turn:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (h *cloneHandle) unlock() { h.turn <- struct{}{} }

package synth

import (
	"cmp"
	"context"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
)

// The runner is the goroutine that runs one batch of a pipeline. There is one at a time, which keeps requests in order.

// Fewer than minBatch pipelined requests wait batchDelay for further ones, unless somebody asks for their answers.
const (
	minBatch   = 64
	batchDelay = 10 * time.Millisecond
)

type queuedRequest struct {
	text  []byte
	fence dc.Fence
}

func (h *pipeline[R]) enqueueLocked(requests [][]byte) {
	for _, text := range requests {
		h.queue = append(h.queue, queuedRequest{text, h.fence})
		h.queueBytes += len(text)
	}
	h.unanswered += len(requests)
	if n := h.unanswered - h.abandoned; n > 1 || n == 1 && h.input.Len() > 0 {
		h.pipelined = true
	}
}

func (h *pipeline[R]) startSoonLocked() {
	if len(h.queue) >= minBatch {
		h.startLocked()
	} else if h.timer == nil && !h.running {
		h.timer = time.AfterFunc(batchDelay, func() {
			h.mu.Lock()
			defer h.mu.Unlock()
			if !h.suspending {
				h.startLocked()
			}
		})
	}
}

func (h *pipeline[R]) startLocked() {
	if h.timer != nil {
		h.timer.Stop()
		h.timer = nil
	}
	if !h.running && len(h.queue) > 0 {
		h.running = true
		go h.run(h.takeBatchLocked())
	}
}

func (h *pipeline[R]) run(batch []queuedRequest) {
	h.mu.Lock()
	defer h.mu.Unlock()
	ctx := dc.WithFence(AsOpener(h.caller, h.opener), batch[0].fence)
	h.runBatchLocked(span.WithBlocking(ctx, false), batch)
	if h.running = false; len(h.queue) == 0 {
		h.queue = nil
		h.settleLocked()
	} else if h.pipelined && !h.suspending {
		h.startSoonLocked()
	}
}

func (h *pipeline[R]) takeBatchLocked() []queuedRequest {
	n, size := 1, len(h.queue[0].text)
	for ; n < min(len(h.queue), dc.MaxConvoy); n++ {
		next := h.queue[n]
		if size+len(next.text) > dc.MaxBatchBytes || next.fence != h.queue[0].fence {
			break
		}
		size += len(next.text)
	}
	batch := h.queue[:n]
	h.queue, h.queueBytes = h.queue[n:], h.queueBytes-size
	return batch
}

// runBatchLocked answers every request of a batch. It releases the lock while it works.
func (h *pipeline[R]) runBatchLocked(ctx context.Context, batch []queuedRequest) {
	h.mu.Unlock()
	valid, invalid := make([]R, 0, len(batch)), make([]error, len(batch))
	for i, q := range batch {
		var r R
		if r, invalid[i] = h.parse(ctx, q.text); invalid[i] == nil {
			valid = append(valid, r)
		}
	}
	clear(batch)
	h.mu.Lock()
	var answers []Answer
	for _, err := range invalid {
		for h.answers.full() && !h.suspending {
			h.notifyLocked()
			h.waitLocked(nil, nil)
		}
		if err != nil {
			h.answerLocked(ctx, Answer{Err: err})
			continue
		}
		if len(answers) == 0 {
			answers = h.callLocked(ctx, valid)
		}
		h.answerLocked(ctx, answers[0])
		answers, valid = answers[1:], valid[1:]
	}
	h.notifyLocked()
}

func (h *pipeline[R]) callLocked(ctx context.Context, requests []R) []Answer {
	if h.stopped != nil {
		return []Answer{{Err: h.stopped}}
	}
	h.notifyLocked() // of the previous call's answers
	h.mu.Unlock()
	defer h.mu.Lock()
	ctx, cancel := context.WithTimeout(ctx, dc.OpTimeout)
	defer cancel()
	s := span.From(ctx).Start(span.Request)
	answers := h.f.s.Run(span.With(ctx, s.Context()), requests)
	s.End(answers[0].Err)
	return answers
}

func (h *pipeline[R]) answerLocked(ctx context.Context, a Answer) {
	if h.unanswered--; h.abandoned > 0 {
		h.abandoned--
		return
	}
	if a.Err != nil {
		// Once the pipeline has stopped, further errors would only push the cause out of /dc/.dc/errors.
		if (h.pipelined || h.released) && (h.stopped == nil || h.failure == nil) {
			Report(ctx, a.Err)
		}
		a.Line, h.failure = errorLine(a.Err), cmp.Or(h.failure, a.Err)
		if h.stopped == nil && dc.KindOf(a.Err) == dc.Unavailable { // it could still take effect after a later request
			h.stopped = dc.Errorf(dc.Stale, "commit", PathOf(ctx, h.f.key),
				"the request was not run, because the outcome of an earlier one is unknown; open the file again")
		}
	}
	if !h.noReader {
		h.answers.add(a.Line)
	}
}

func (h *pipeline[R]) parse(ctx context.Context, text []byte) (r R, err error) {
	if len(text) > h.f.s.Max {
		return r, h.tooLarge(ctx)
	}
	return h.f.s.Parse(text)
}

func (h *pipeline[R]) tooLarge(ctx context.Context) error {
	return dc.Errorf(dc.TooLarge, "write", PathOf(ctx, h.f.key), "the request exceeds the limit of %d bytes", h.f.s.Max)
}

// awaitRunnerLocked starts the runner and waits for news. If that takes long it yields to the other thread, which may
// have a signal to handle.
func (h *pipeline[R]) awaitRunnerLocked(ctx context.Context) error {
	h.startLocked()
	if h.waitLocked(ctx.Done(), time.After(InterruptGrace)) {
		dc.Progress(ctx)
	} else if h.pipelined && ctx.Err() == nil && h.sharedLocked(ctx) {
		return dc.Interrupted
	}
	return ctx.Err()
}

// waitLocked releases the lock until there is news, or one of two optional channels is ready.
func (h *pipeline[R]) waitLocked(done <-chan struct{}, timeout <-chan time.Time) (news bool) {
	changed := h.changed
	h.mu.Unlock()
	select {
	case <-changed:
	case <-done:
	case <-timeout:
	}
	h.mu.Lock()
	return h.changed != changed
}

func (h *pipeline[R]) notifyLocked() {
	close(h.changed)
	h.changed = make(chan struct{})
}

func (h *pipeline[R]) settleLocked() {
	if h.settled != nil {
		close(h.settled)
		h.settled = nil
	}
}

package synth

import (
	"cmp"
	"context"
	"encoding/json"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/strict"
)

// A savedPipeline has the fields of a pipeline whose runner has ended.
type savedPipeline struct {
	Fence                  dc.Fence `json:",omitzero"`
	Opener, Reader, Writer uint32   `json:",omitempty"` // threads

	Input   strict.SavedSplitter `json:",omitzero"`
	Queue   []savedRequest       `json:",omitempty"`
	Answers []byte               `json:",omitempty"`
	Next    int                  `json:",omitempty"`
	Offset  int64                `json:",omitempty"`

	Failure, Stopped                             *SavedError `json:",omitempty"`
	Used, Pipelined, Asked, Interrupted, Crashed bool        `json:",omitempty"`
}

type savedRequest struct {
	Text  []byte
	Fence dc.Fence `json:",omitzero"`
}

// Suspend runs the requests that need no read to run, as long as there is room for their answers. So the next daemon
// starts none before a system call asks for it.
func (h *pipeline[R]) Suspend(ctx context.Context) (json.RawMessage, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.suspending = true
	h.notifyLocked()
	for h.running || h.pipelined && len(h.queue) > 0 && !h.answers.full() {
		if h.startLocked(); !h.waitLocked(ctx.Done(), nil) {
			return nil, dc.Errorf(dc.Unavailable, "", "", "the outcome of %d requests is unknown", h.unanswered)
		}
	}
	saved := savedPipeline{
		Fence: h.fence, Opener: h.threads.opener, Reader: h.threads.reader, Writer: h.threads.writer,
		Input: h.input.Save(), Answers: h.answers.data, Next: h.answers.next, Offset: h.answers.offset,
		Failure: SaveError(h.failure), Stopped: SaveError(h.stopped), Used: h.caller != nil,
		Pipelined: h.pipelined, Asked: h.asked, Interrupted: h.interrupted, Crashed: h.crashed,
	}
	for _, q := range h.queue {
		saved.Queue = append(saved.Queue, savedRequest{q.text, q.fence})
	}
	return handover.Marshal(saved)
}

// CrashState lets the next request be written, if the descriptor gets one at a time and is between two.
func (h *pipeline[R]) CrashState() (json.RawMessage, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return crashedState, !h.pipelined && h.unanswered == 0 && h.answers.unread() == 0 && h.input.Len() == 0 &&
		h.failure == nil && h.stopped == nil
}

// resume continues the handle of an earlier daemon, if ctx has one.
func (h *pipeline[R]) resume(ctx context.Context) error {
	saved, ok, err := Resumed[savedPipeline](ctx)
	if !ok {
		return err
	}
	h.fence, h.threads = saved.Fence, threadPair{
		opener: cmp.Or(saved.Opener, h.threads.opener), reader: saved.Reader, writer: saved.Writer,
	}
	h.input.Restore(saved.Input)
	for _, q := range saved.Queue {
		h.queue, h.queueBytes = append(h.queue, queuedRequest{q.Text, q.Fence}), h.queueBytes+len(q.Text)
	}
	h.unanswered, h.answers = len(h.queue), answerBuffer{saved.Answers, saved.Next, saved.Offset}
	h.failure, h.stopped = saved.Failure.Restore(), saved.Stopped.Restore()
	h.pipelined, h.asked, h.interrupted, h.crashed = saved.Pipelined, saved.Asked, saved.Interrupted, saved.Crashed
	if saved.Used {
		h.caller = context.WithoutCancel(ctx)
	}
	return nil
}

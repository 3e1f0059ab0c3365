package synth

import (
	"context"
	"encoding/json"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// A savedClone has the fields of a cloneHandle.
type savedClone struct {
	Request, Question                []byte        `json:",omitempty"`
	Fence                            dc.Fence      `json:",omitzero"`
	Resumed, Dirty, Refused, Settles bool          `json:",omitempty"`
	Interrupted, Writing, Crashed    bool          `json:",omitempty"`
	Early                            bool          `json:",omitempty"`
	Answer                           *savedCursor  `json:",omitempty"`
	Writers                          *SavedWriters `json:",omitempty"`
	Broken                           *SavedError   `json:",omitempty"`
}

// Suspend commits nothing.
func (h *cloneHandle) Suspend(ctx context.Context) (json.RawMessage, error) {
	s := h.f.s
	saved := savedClone{
		Request: h.request, Question: h.question, Fence: h.fence, Resumed: h.resumed, Dirty: h.dirty,
		Refused: h.refused, Settles: h.settled != nil, Interrupted: h.interrupted, Writing: h.writing.Load(),
		Crashed: h.crashed, Early: h.early, Broken: SaveError(h.broken),
	}
	if h.answer != nil {
		answer := h.answer.suspend(ctx, s.Repeatable)
		if answer.Open && !s.Question {
			answer = savedCursor{Rest: answer.Rest, Failed: SaveError(errNotResumable)}
		}
		saved.Answer = &answer
	}
	if h.writers != nil {
		saved.Writers = new(h.writers.Save())
	}
	return handover.Marshal(saved)
}

// CrashState lets the next request be written, if the handle is between two.
func (h *cloneHandle) CrashState() (json.RawMessage, bool) {
	if !h.mu.TryLock() { // the call that holds it asks again
		return nil, false
	}
	defer h.mu.Unlock()
	between := len(h.turn) > 0 && !h.dirty && !h.resumed && h.broken == nil
	return crashedState, between && (h.answer == nil || h.answer.exhausted())
}

// resume continues the handle of an earlier daemon, if ctx has one.
func (h *cloneHandle) resume(ctx context.Context) error {
	saved, ok, err := Resumed[savedClone](ctx)
	if !ok {
		return err
	}
	h.request, h.question, h.fence = saved.Request, saved.Question, saved.Fence
	h.resumed, h.dirty, h.refused = saved.Resumed, saved.Dirty, saved.Refused
	h.interrupted, h.crashed = saved.Interrupted, saved.Crashed
	h.early = saved.Early
	h.broken = saved.Broken.Restore()
	h.writing.Store(saved.Writing)
	if saved.Settles {
		h.settled = make(chan struct{})
	}
	if w := h.writers; w != nil && saved.Writers != nil {
		restored := saved.Writers.Restore()
		w.opener, w.thread = restored.opener, restored.thread
		w.processes, w.killed = restored.processes, restored.killed
		w.newest, w.shared = restored.newest, restored.shared
	}
	if saved.Answer != nil {
		h.answer, err = saved.Answer.resume(ctx, func(ctx context.Context) (Source, error) {
			return h.f.s.Commit(ctx, h.question)
		})
	}
	return err
}

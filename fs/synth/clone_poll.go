package synth

import "context"

// AwaitData implements [Pollable]. It asks a question as a read would, but a write before the next read still continues
// the request. A request that changes something may be half of one, so it is left to the read, and counts as ready.
func (h *cloneHandle) AwaitData(ctx context.Context, _ bool) bool {
	select {
	case <-h.turn:
	default:
		if h.lock(ctx) != nil {
			return false
		}
	}
	answer, ready := h.askEarly(ctx)
	h.unlock()
	return ready || answer != nil && answer.await(ctx)
}

// askEarly returns the answer, or else whether a read should be made. The caller holds the turn.
func (h *cloneHandle) askEarly(ctx context.Context) (_ *cursor, ready bool) {
	h.mu.Lock()
	answer, request, dirty, resumed := h.answer, h.request, h.dirty, h.resumed
	h.mu.Unlock()
	switch {
	case answer != nil:
		return answer, false
	case !h.f.s.Question || h.interrupted || h.broken != nil:
		return nil, true
	case ctx.Err() != nil:
		return nil, false
	}
	answer, err := h.answerOf(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil { // the read asks again, and reports it
		h.request, h.dirty, h.resumed, h.interrupted = request, dirty, resumed, false
		return nil, ctx.Err() == nil
	}
	h.early = dirty
	return answer, false
}

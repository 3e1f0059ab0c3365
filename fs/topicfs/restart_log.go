package topicfs

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/message"
)

// A savedWriter has the fields of a frameWriter.
type savedWriter struct {
	Framing                           message.Framing
	Rule                              lineRule
	SawNewline, EndedEarly, CutsLines bool `json:",omitempty"`

	// After a crash these are empty.
	Tail, Pieces              []byte                   `json:",omitempty"`
	Short                     int                      `json:",omitempty"`
	Refused, Flushed, Pausing bool                     `json:",omitempty"`
	Closes                    *synth.SavedCloseTracker `json:",omitempty"`
	Fence                     dc.Fence                 `json:",omitzero"`
	Failed                    *synth.SavedError        `json:",omitempty"`

	Lines *synth.SavedLines `json:",omitempty"` // of a commandWriter
}

// suspend keeps an unfinished line unfinished.
func (w *frameWriter) suspend() savedWriter {
	_ = w.turn.take(context.Background()) // fails only when ctx ends
	defer w.turn.give()
	saved := w.rules()
	saved.Pieces = w.pieces
	saved.Tail, saved.Short, saved.Refused, saved.Flushed = w.tail, w.short, w.refused, w.flushed
	saved.Closes, saved.Fence, saved.Failed = new(w.closes.Save()), w.fence, synth.SaveError(w.failed)
	if saved.Pausing, w.due = !w.due.IsZero(), (time.Time{}); w.pause != nil {
		w.pause.Stop()
	}
	return saved
}

// rules has what decides how later writes are cut. The caller has the turn.
func (w *frameWriter) rules() savedWriter {
	return savedWriter{
		Framing: w.framing, Rule: w.rule, SawNewline: w.sawNewline, EndedEarly: w.endedEarly, CutsLines: w.cutsLines,
	}
}

// settled tells whether all that was written is committed. It does not block.
func (w *frameWriter) settled() (_ savedWriter, ok bool) {
	select {
	case w.turn <- struct{}{}:
		defer w.turn.give()
		return w.rules(), len(w.tail) == 0 && w.short == 0 && w.failed == nil
	default:
		return savedWriter{}, false
	}
}

func crashState[T any](state T, ok bool) (json.RawMessage, bool) {
	if !ok {
		return nil, false
	}
	text, err := handover.Marshal(state)
	return text, err == nil
}

// restore gives a line that waits for a pause the whole pause again.
func (w *frameWriter) restore(saved savedWriter) {
	_ = w.turn.take(context.Background()) // fails only when ctx ends
	defer w.turn.give()
	w.rule, w.sawNewline, w.endedEarly = saved.Rule, saved.SawNewline, saved.EndedEarly
	w.pieces, w.cutsLines = saved.Pieces, saved.CutsLines
	w.tail, w.short, w.refused, w.flushed = saved.Tail, saved.Short, saved.Refused, saved.Flushed
	if w.fence, w.failed = saved.Fence, saved.Failed.Restore(); saved.Closes != nil {
		w.closes = saved.Closes.Restore()
	}
	if saved.Pausing {
		w.awaitPause()
	}
}

// A savedLog is a logHandle, with how its file was put together if it is open for reading.
type savedLog struct {
	Writer  savedWriter
	Ends    []client.TopicByte `json:",omitempty"`
	Extents []savedExtent      `json:",omitempty"`
}

type savedExtent struct {
	From           client.TopicByte
	Offset, Length int64
}

func (h *logHandle) Suspend(context.Context) (json.RawMessage, error) {
	h.stopPrefetch()
	saved := savedLog{Writer: h.suspend()}
	if f := h.f; h.reads {
		f.mu.Lock()
		defer f.mu.Unlock()
		saved.Ends = f.ends
		for _, e := range f.extents {
			saved.Extents = append(saved.Extents, savedExtent{e.from, e.off, e.length})
		}
	}
	return handover.Marshal(saved)
}

// CrashState has the origin of a file that is read. One of several partitions cannot be put together again.
func (h *logHandle) CrashState() (json.RawMessage, bool) {
	writer, ok := h.settled()
	saved := savedLog{Writer: writer}
	if ok && h.reads {
		saved.Ends, ok = h.f.origin()
	}
	return crashState(saved, ok)
}

// origin is what ends was while the file was empty, if it has only one partition.
func (f *logFile) origin() (ends []client.TopicByte, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ends == nil || f.only == nil && len(f.ends) > 1 {
		return nil, false
	}
	ends = slices.Clone(f.ends)
	if f.only != nil {
		ends = ends[:min(len(ends), int(*f.only)+1)]
	}
	for _, e := range f.extents { // at most one
		ends[e.from.Partition] = e.from
	}
	return ends, true
}

func (f *logFile) restore(saved savedLog) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ends != nil { // by another descriptor
		return
	}
	f.ends = saved.Ends
	for _, e := range saved.Extents {
		f.extents, f.size = append(f.extents, extent{e.From, e.Offset, e.Length}), e.Offset+e.Length
	}
}

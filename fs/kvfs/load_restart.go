package kvfs

import (
	"context"
	"encoding/json"

	"missingos/fs/synth"
	"missingos/srv/dc/handover"
)

// A savedLoad has the fields of a loader.
type savedLoad struct {
	Partial, Answer      []byte `json:",omitempty"`
	Lines, Rows, Reached int
	Format               string            `json:",omitempty"`
	Rejected             map[int][]byte    `json:",omitempty"`
	Failed               *synth.SavedError `json:",omitempty"`

	Asked, Closed, Refused, Settles, Begun, KeepGoing bool `json:",omitempty"`

	Stored bool                     `json:",omitempty"`
	Writer uint32                   `json:",omitempty"`
	Closes *synth.SavedCloseTracker `json:",omitempty"`

	Writers *synth.SavedWriters `json:",omitempty"`
}

// Suspend implements synth.Suspender.
func (l *loader) Suspend(context.Context) (json.RawMessage, error) {
	saved := savedLoad{
		Partial: l.partial, Answer: l.answer, Lines: l.lines, Rows: l.rows, Reached: l.reached, Format: l.format,
		Rejected: map[int][]byte{}, Failed: synth.SaveError(l.failed), Asked: l.asked, Closed: l.closer != nil,
		Refused: l.refused, Settles: l.settled != nil, Begun: l.begun, KeepGoing: l.keepGoing,
		Stored: l.stored, Writer: l.writer, Closes: new(l.closes.Save()), Writers: new(l.writers.Save()),
	}
	for line, why := range l.rejected {
		saved.Rejected[line] = []byte(why)
	}
	return handover.Marshal(saved)
}

// resume continues the load of an earlier daemon, if ctx has one.
func (l *loader) resume(ctx context.Context) error {
	saved, ok, err := synth.Resumed[savedLoad](ctx)
	if !ok {
		return err
	}
	l.partial, l.answer = saved.Partial, saved.Answer
	l.lines, l.rows, l.reached = saved.Lines, saved.Rows, saved.Reached
	l.format, l.failed, l.asked, l.refused = saved.Format, saved.Failed.Restore(), saved.Asked, saved.Refused
	l.begun, l.keepGoing, l.stored = saved.Begun, saved.KeepGoing, saved.Stored
	if saved.Writers != nil {
		l.writers = saved.Writers.Restore()
	}
	if saved.Closes != nil {
		l.closes, l.writer = saved.Closes.Restore(), saved.Writer
	}
	for line, why := range saved.Rejected {
		l.rejected[line] = string(why)
	}
	if saved.Closed {
		l.closer = context.WithoutCancel(ctx)
	}
	if saved.Settles {
		l.settled = make(chan struct{})
	}
	return nil
}

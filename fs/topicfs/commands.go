package topicfs

import (
	"context"
	"encoding/json"

	"missingos/fs/internal/lines"
	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/handover"
	"missingos/srv/dc/message"
)

const digits = "0123456789"

// A commandWriter takes the lines of `ack`, `nack`, `extend` or `offset`.
type commandWriter struct{ *synth.Lines }

func openCommands(ctx context.Context, key string, g lines.Grammar, b batcher, saved savedWriter) commandWriter {
	if saved.Lines == nil && len(saved.Tail) > 0 { // from a release up to 0.14
		saved.Lines = &synth.SavedLines{State: lines.State{Line: saved.Tail, Verdict: lines.Partial}}
	}
	run := func(ctx context.Context, text []byte) error {
		_, err := b.commitAll(ctx, text, true)
		return err
	}
	maxBytes := message.JSON.MaxContentBytes(max(b.limitBytes, dc.MaxValueBytes))
	spec := lines.Spec{Grammar: g, Run: run, MaxBytes: maxBytes}
	return commandWriter{synth.NewLines(ctx, key, spec, saved.Lines)}
}

func (w commandWriter) Suspend(context.Context) (json.RawMessage, error) {
	return handover.Marshal(w.suspend())
}

func (w commandWriter) suspend() savedWriter {
	saved := savedWriter{Lines: w.Save()}
	if state := saved.Lines.State; state.Waits() {
		saved.Tail = state.Line // for a release up to 0.14
	}
	return saved
}

func (w commandWriter) CrashState() (json.RawMessage, bool) {
	return crashState(savedWriter{}, w.Idle())
}

package synth

import (
	"bytes"
	"context"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// This file has writes report a bad request, since a shell ignores the errors of close. That is only done where nobody
// can read the refusal. The bytes stay in the request, so the close fails too.

// screenBudget is how many bytes of one request may be screened more than once. A shell writes line by line, and each
// look begins at the start.
const screenBudget = dc.MiB

// isUTF16 tells that a newline byte need not end a line of text.
func isUTF16(text []byte) bool {
	return bytes.HasPrefix(text, []byte("\xff\xfe")) || bytes.HasPrefix(text, []byte("\xfe\xff"))
}

// screen follows a write of data. The caller holds the turn.
func (h *cloneHandle) screen(ctx context.Context, data []byte) error {
	s, end := &h.f.s, bytes.LastIndexByte(data, '\n')+1
	if len(data) == len(h.request) {
		h.screened = 0
	}
	if !h.writeOnly || end == 0 || h.screened > screenBudget || isUTF16(h.request) {
		return nil
	}
	lines := h.request[:len(h.request)-len(data)+end]
	h.screened += len(lines)
	switch {
	case s.Screen != nil:
		return s.Screen(ctx, lines)
	case s.Question && s.Validate != nil:
		return strict.OnlyFinal(s.Validate(ctx, lines))
	}
	return nil
}

// screenLocked follows a write. Among pipelined requests a bad one does not stop the others, so no write fails for it.
func (h *pipeline[R]) screenLocked(ctx context.Context, completed [][]byte) (err error) {
	if !h.noReader || h.pipelined {
		return nil
	}
	if len(completed) == 1 && !isUTF16(completed[0]) {
		_, err = h.parse(ctx, completed[0])
	} else if text := h.input.Malformed(); text != nil && !isUTF16(text) {
		_, err = h.parse(ctx, text)
	}
	return err
}

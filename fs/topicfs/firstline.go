package topicfs

import (
	"context"
	"path"
	"slices"
	"strings"

	"missingos/fs/internal/caller"
	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/message"
)

const (
	// maxLiteralBytes bounds what is taken for the start of a format string, such as "order " of "order {}".
	maxLiteralBytes = 64
	// maxPiecesBytes bounds the writes that wait for a descriptor's first newline.
	maxPiecesBytes = 64 * dc.KiB
)

// keepPiece takes a write that would be a message by itself, if it may be a piece of the descriptor's first line. A
// newline joins the pieces. Without one in dc.TopicLinePause, each is a message after all.
func (w *frameWriter) keepPiece(ctx context.Context, data []byte) (kept bool, err error) {
	switch {
	case len(w.pieces) > 0 && len(w.pieces)+len(data) > maxPiecesBytes:
		return false, w.commitTail(ctx)
	case len(w.pieces) > 0:
		w.pieces = append(w.pieces, '\n')
	case w.endedEarly || len(w.tail) > 0 || len(data) > maxPiecesBytes || !w.startsLine(ctx, data):
		return false, nil
	default:
		w.refused = false
		w.awaitPause()
	}
	w.pieces, w.tail = append(w.pieces, data...), append(w.tail, data...)
	return true, nil
}

// mayStartLine tells whether a descriptor's first write looks like a piece of a line. It is false if that might be
// refused as a message, because the error must then come from this write.
func (h *logHandle) mayStartLine(ctx context.Context, data []byte) bool {
	if h.framing != message.Line || !h.fence.IsZero() || !isLiteral(string(data)) && !printsUnbuffered(ctx, h.f.key) {
		return false
	}
	m := client.Outgoing{Handling: &client.Handling{ToPartition: h.f.only}}
	m.Value = data
	st, err := h.f.store.Stat(ctx, h.f.d)
	quota := st.Settings.Safeguards.QuotaBytes
	fits := quota == 0 || uint64(st.UsedBytes)+maxPiecesBytes < quota
	return err == nil && fits && h.f.store.Check(ctx, h.f.d, []client.Outgoing{m}) == nil
}

// isLiteral tells whether text ends as a format string does before a value.
func isLiteral(text string) bool {
	ends := func(suffix string) bool { return strings.HasSuffix(text, suffix) }
	mayBeBase64 := len(text)%4 == 0 && !strings.Contains(text, " ")
	return len(text) <= maxLiteralBytes && (ends(" ") || ends(":") || ends(`:"`) || ends("=") && !mayBeBase64)
}

// printsUnbuffered tells whether the caller is known to be an unbuffered Python whose standard output is the file with
// this key. Its print writes each argument by itself, and nothing in the first write shows that more follows.
func printsUnbuffered(ctx context.Context, key string) bool {
	writer, _ := dc.PrincipalOf(ctx)
	if output, known := caller.DescriptorOf(writer.PID, 1); !known || output.Inode != synth.Inode(key) {
		return false
	}
	args := caller.Arguments(writer.PID)
	if !strings.HasPrefix(path.Base(args[0]), "python") {
		return false
	}
	for _, arg := range args[1:] {
		if !strings.HasPrefix(arg, "-") {
			break
		} else if strings.Contains(arg, "u") {
			return true
		}
	}
	return slices.ContainsFunc(caller.Environment(writer.PID), func(variable string) bool {
		value, found := strings.CutPrefix(variable, "PYTHONUNBUFFERED=")
		return found && value != ""
	})
}

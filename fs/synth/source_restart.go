package synth

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/handover"
)

// What a Source has produced is always kept over a planned restart. The rest of it follows in the first of these ways
// that applies, or else the reader gets ESTALE in its place:
//
//   - A repeatable one that has given nothing yet is opened again.
//   - A repeatable one is read to its end, if that comes soon.
//   - One with a [Position] is opened again from there.

// The bounds of reading a Source to its end.
const (
	readAheadBytes = 4 * dc.MiB
	readAheadWait  = 500 * time.Millisecond
)

var errNotResumable error = dc.Errorf(dc.Stale, "read", "",
	"the rest of the answer did not survive a restart of the node's daemon; ask again")

// A Position says where a [Source] would go on. The next daemon calls the Open of its [Stream] again, or the Commit of
// its [Clone] with the same request, which finds the position with [Resumed]. Only a Question is committed again.
type Position func() (json.RawMessage, error)

// At is the Position that is kept in *p.
func At[P any](p *P) Position {
	return func() (json.RawMessage, error) { return handover.Marshal(p) }
}

// ResumablePages is [Pages] that outlives a planned restart. position must be just after the last chunk.
func ResumablePages(next func(ctx context.Context) ([]byte, error), position Position) Source {
	return resumablePages{next, position}
}

type resumablePages struct {
	pages
	position Position
}

// A stopper is a Source that can stop without losing anything.
type stopper interface {
	// stop returns what was produced and not taken, and then either where the Source goes on or its end.
	stop() (unread []byte, at json.RawMessage, end error)
}

func (p resumablePages) stop() ([]byte, json.RawMessage, error) {
	at, err := p.position.get()
	return nil, at, err
}

func (p *pipe) stop() ([]byte, json.RawMessage, error) {
	p.mu.Lock()
	ended := p.ended
	p.suspending = p.position != nil
	p.mu.Unlock()
	p.Close()
	// Without a position, fn may have taken the end of its ctx for the end of its work.
	if ended || p.suspending && (p.err == nil || !mayBeCancellation(p.err)) {
		return p.buf, nil, cmp.Or(p.err, io.EOF)
	}
	at, err := p.position.get()
	return p.buf, at, err
}

func mayBeCancellation(err error) bool {
	kind := dc.KindOf(err)
	return kind == dc.Interrupted || kind == dc.Unavailable || kind == dc.Internal
}

func (position Position) get() (json.RawMessage, error) {
	if position == nil {
		return nil, errNotResumable
	}
	at, err := position()
	if err != nil {
		return nil, dc.Errorf(dc.Stale, "", "", "%w (%w)", errNotResumable, err)
	}
	return at, nil
}

// readAhead appends what src gives soon. end is nil if there may be more.
func readAhead(ctx context.Context, src Source, text []byte) (_ []byte, end error) {
	ctx, cancel := context.WithTimeout(ctx, readAheadWait)
	defer cancel()
	for limit := len(text) + readAheadBytes; len(text) < limit && end == nil && ctx.Err() == nil; {
		chunk, err := src.Next(ctx)
		if text = append(text, chunk...); errors.Is(err, io.EOF) || ctx.Err() == nil {
			end = err
		}
	}
	return text, end
}

type savedCursor struct {
	Rest   []byte          `json:",omitempty"`
	Begun  bool            `json:",omitempty"`
	Open   bool            `json:",omitempty"` // the source is to be opened again
	At     json.RawMessage `json:",omitempty"` // from there, or from its start
	Failed *SavedError     `json:",omitempty"` // without Open: what follows Rest, or nil for the end of the file
}

// saveEnd returns nil for io.EOF.
func saveEnd(end error) *SavedError {
	if errors.Is(end, io.EOF) {
		return nil
	}
	return SaveError(end)
}

// suspend closes the source. No read may be under way.
func (c *cursor) suspend(ctx context.Context, repeatable bool) savedCursor {
	src, text, end := c.src, slices.Clone(c.rest), c.err
	defer src.Close()
	if c.src = Bytes(nil); end == nil && repeatable {
		if !c.begun {
			return savedCursor{Open: true}
		}
		text, end = readAhead(ctx, src, text)
	}
	var at json.RawMessage
	if s, ok := src.(stopper); ok && end == nil {
		var unread []byte
		unread, at, end = s.stop()
		text = append(text, unread...)
	}
	if at != nil {
		return savedCursor{Rest: text, Begun: true, Open: true, At: at}
	}
	return savedCursor{Rest: text, Begun: true, Failed: saveEnd(cmp.Or(end, errNotResumable))}
}

// resume fails only with dc.Unavailable. The reader gets any other error of open after what was kept.
func (saved savedCursor) resume(ctx context.Context, open func(context.Context) (Source, error)) (*cursor, error) {
	end := cmp.Or(saved.Failed.Restore(), io.EOF)
	if saved.Open {
		var src Source
		end = ResumeWith(ctx, saved.At, func(ctx context.Context) (err error) {
			if src, err = open(ctx); src == nil {
				src = Bytes(nil)
			}
			return err
		}, func() { src.Close() })
		if end == nil {
			c := newCursor(src)
			c.rest, c.begun = append(saved.Rest, c.rest...), saved.Begun
			return c, nil
		} else if dc.KindOf(end) == dc.Unavailable {
			return nil, end
		}
	}
	return newCursor(&rest{saved.Rest, end}), nil
}

// exhausted tells whether the reader has had all that there is. It does not block.
func (c *cursor) exhausted() bool {
	select {
	case <-c.turn:
		defer func() { c.turn <- struct{}{} }()
		return len(c.rest) == 0 && c.err != nil
	default:
		return false
	}
}

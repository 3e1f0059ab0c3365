package kvfs

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"missingos/fs/synth"
	"missingos/srv/client"
	"missingos/srv/dc"
)

// load is the bulk door of a table: lines of JSON or TSV, or frames, are written into it, the count is read back. A write returns when its whole lines
// are committed, in batches; a line that is refused fails its write with its number, or is left out and reported.
type load struct {
	key   string
	store Store
	table client.Descriptor
	open  *openRows
}

func newLoad(key string, s Store, open *openRows, t client.Descriptor) synth.File {
	return &load{key: key, store: s, table: t, open: open}
}

func (l *load) Key() string { return l.key }

func (l *load) Attr(context.Context) (synth.Attr, error) { return door(l.table, mayWrite), nil }

func (l *load) Open(ctx context.Context, _ uint32) (synth.Handle, error) {
	h := &loader{load: l, principal: synth.Creating(ctx), rejected: map[int]string{}}
	h.closes, h.writers = synth.NewCloseTracker(ctx, l.key), synth.NewWriters(ctx)
	if err := h.resume(ctx); err != nil {
		return nil, err
	}
	l.open.loaders.Store(h, nil)
	return h, nil
}

// A loader is one open load.
type loader struct {
	*load
	principal dc.Principal

	mu      sync.Mutex
	partial []byte // of a line whose end has not come yet
	lines   int
	rows    int
	reached int // the last line of a batch that was loaded in part
	answer  []byte
	asked   bool
	closer  context.Context // of the latest close(2) that left a line without an end
	refused bool            // that close was told that the line is none
	settled chan struct{}   // closed when such a line is loaded; nil if none is
	failed  error           // a refused line ends the load: the ones after it must not be loaded as if nothing were missing

	closes  synth.CloseTracker
	writers *synth.Writers // of partial
	writer  uint32         // the process that began partial or last added to it
	stored  bool           // a close has loaded partial, which is not counted yet

	begun, keepGoing bool
	format           string         // json, tsv or binary; empty: JSON or TSV, line by line
	rejected         map[int]string // by line
}

var (
	_ synth.Reader   = (*loader)(nil)
	_ synth.Writer   = (*loader)(nil)
	_ synth.Flusher  = (*loader)(nil)
	_ synth.Streamer = (*loader)(nil)
	_ synth.Settler  = (*loader)(nil)
)

// Stream tells that offsets mean nothing.
func (l *loader) Stream() bool { return true }

// Conversation implements synth.Conversation.
func (l *loader) Conversation() {}

// maxLine bounds a line: the largest row in JSON with every byte escaped.
const maxLine = 6*dc.MaxValueBytes + 6*dc.MaxKeyBytes + dc.KiB

// Write loads the whole lines of data.
func (l *loader) Write(ctx context.Context, data []byte, _ int64) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed != nil {
		return 0, l.failed
	}
	l.asked, l.answer, l.refused, l.stored = false, nil, false, false
	var err error
	if l.partial, err = l.loadRecords(ctx, append(l.partial, data...), false); err != nil {
		return 0, l.fail(err)
	}
	if len(l.partial) > 0 {
		l.writer = synth.Process(ctx)
		l.writers.Wrote(ctx)
	}
	return len(data), nil
}

func (l *loader) fail(err error) error {
	l.failed = err
	return err
}

// Flush looks at a last line that has no newline. Only what seems the last close loads it: a descriptor is closed by
// everybody who inherited it, and the line may go on.
func (l *loader) Flush(ctx context.Context) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	killed := l.writers.Closed(ctx)
	if l.failed != nil || l.stored || l.blank(l.partial) {
		l.writers.End()
		return l.failed
	}
	if killed {
		return l.fail(dc.Errorf(dc.Invalid, "kv.load", l.table.Name,
			"a writer was killed within line %d, which is not loaded (all before are)", l.lines+1))
	}
	l.closer = context.WithoutCancel(ctx)
	row, err := l.parse(l.partial)
	err = cmp.Or(l.checkEncoding(l.partial), err)
	if err == nil && !l.keepGoing && l.mayBeLastClose(ctx) {
		err = l.storeLast(ctx, row)
	}
	if l.refused = err != nil; l.refused {
		return dc.Wrap(err, fmt.Sprintf("kv.load: line %d (all before are loaded)", l.lines+1), l.table.Name)
	}
	if l.settled == nil && !l.stored {
		l.settled = make(chan struct{})
	}
	return nil
}

// mayBeLastClose goes by /proc. That does not tell two loads of a table apart, so then a close by the writer counts.
func (l *loader) mayBeLastClose(ctx context.Context) bool {
	for other := range l.open.loaders.Range {
		if other != l && other.(*loader).key == l.key && synth.Process(ctx) == l.writer {
			return true
		}
	}
	return l.closes.IsLast(ctx)
}

// storeLast loads the row of partial, and keeps that. If the line goes on after all, it replaces the same row.
func (l *loader) storeLast(ctx context.Context, row client.KVPair) error {
	ctx = dc.WithPrincipal(ctx, l.principal)
	t, err := forCaller(ctx, l.store, l.table)
	if err == nil {
		_, err = l.store.Load(ctx, t, []client.KVPair{row})
	}
	l.stored = err == nil
	return err
}

// Settling implements synth.Settler: closed once the last line is loaded.
func (l *loader) Settling() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.settled
}

// finish loads a last line that has no newline.
func (l *loader) finish(ctx context.Context) error {
	rest := l.partial
	l.partial = nil
	if l.failed != nil || len(rest) == 0 {
		return l.failed
	}
	if l.stored {
		l.begun, l.lines, l.rows = true, l.lines+1, l.rows+1
		return nil
	}
	if _, err := l.loadRecords(ctx, rest, true); err != nil {
		return l.fail(err)
	}
	return nil
}

// Read gives the report of what went through this descriptor, and then the error that ended the load, if any.
func (l *loader) Read(ctx context.Context, dst []byte, _ int64) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.finish(ctx)
	if !l.asked && (err == nil || len(l.rejected) > 0) {
		l.asked, l.answer = true, l.report()
	}
	if len(l.answer) == 0 {
		return 0, err
	}
	n := copy(dst, l.answer)
	l.answer = l.answer[n:]
	return n, nil
}

// Release loads a last line that has no newline, unless a close has refused it.
func (l *loader) Release() {
	l.open.loaders.Delete(l)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closer != nil && l.failed == nil && !l.refused {
		ctx, cancel := context.WithTimeout(l.closer, dc.OpTimeout)
		defer cancel()
		if err := l.finish(ctx); err != nil {
			synth.Report(ctx, err)
		}
	}
	if l.settled != nil {
		close(l.settled)
	}
}

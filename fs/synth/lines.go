package synth

import (
	"bytes"
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"missingos/fs/internal/lines"
	"missingos/srv/dc"
)

// commandPause is how long a command waits that may be the beginning of a longer one.
const commandPause = time.Second

// Lines is the writing half of a handle that takes commands, however they are cut into writes. A handle embeds it, and
// calls Sync before a read. It is safe for concurrent use.
type Lines struct {
	spec    lines.Spec
	writers *Writers
	now     atomic.Pointer[lineState] // replaced only with the turn

	turn   chan struct{} // holds a token while somebody uses the fields below
	closes CloseTracker
	writer context.Context // of the last write, without its cancellation
	uid    uint32          // who has written the line that waits
	pause  *time.Timer
}

// A lineState can be read without waiting for a command that is running.
type lineState struct {
	lines.State
	failed   error         // of a line that a pause has ended, until the writer is told
	replaced chan struct{} // closed when there is another state
}

// SavedLines are [Lines] for the next daemon.
type SavedLines struct {
	State   lines.State
	UID     uint32
	Writers *SavedWriters `json:",omitempty"`
	Failed  *SavedError   `json:",omitempty"`
}

// NewLines is for the file with this key, which the caller of ctx is opening. saved may be nil.
func NewLines(ctx context.Context, key string, spec lines.Spec, saved *SavedLines) *Lines {
	if spec.Path == "" {
		spec.Path = PathOf(ctx, key)
	}
	l := &Lines{
		spec: spec, writers: NewWriters(ctx), closes: NewCloseTracker(ctx, key), turn: make(chan struct{}, 1),
		writer: context.WithoutCancel(ctx), uid: uidOf(ctx),
	}
	if saved = cmp.Or(saved, &SavedLines{}); saved.Writers != nil {
		l.writers, l.uid = saved.Writers.Restore(), saved.UID
	}
	l.turn <- struct{}{}
	defer l.unlock()
	l.setLocked(saved.State, saved.Failed.Restore())
	return l
}

// Write implements [Writer].
func (l *Lines) Write(ctx context.Context, data []byte, _ int64) (int, error) {
	// Whole lines leave no state, so they need not wait for each other.
	if s := l.now.Load(); s.AtStart() && s.failed == nil && bytes.HasSuffix(data, []byte("\n")) {
		_, err := l.spec.Write(ctx, s.State, data)
		return written(data, err)
	}
	if err := l.lock(ctx); err != nil {
		return 0, err
	}
	defer l.unlock()
	s := l.now.Load()
	if err := cmp.Or(s.failed, l.checkUserLocked(ctx)); err != nil {
		l.setLocked(s.Refuse(data, s.Waits()), nil)
		return 0, err
	}
	if !s.Waits() {
		l.writers.End()
	}
	l.writers.Wrote(ctx)
	l.closes.Wrote(ctx, anyPosition)
	l.writer, l.uid = context.WithoutCancel(ctx), uidOf(ctx)
	l.setLocked(lines.State{Broken: true}, nil) // a child's close must not wait for a long command
	next, err := l.spec.Write(ctx, s.State, data)
	l.setLocked(next, nil)
	return written(data, err)
}

func written(data []byte, err error) (int, error) {
	if err != nil {
		return 0, err
	}
	return len(data), nil
}

// checkUserLocked keeps one user's words from running with the rights of another who shares the descriptor.
func (l *Lines) checkUserLocked(ctx context.Context) error {
	if l.now.Load().Verdict == lines.Whole || uidOf(ctx) == l.uid {
		return nil
	}
	return dc.Errorf(dc.Denied, "write", l.spec.Path, "user %d has begun this line, so it was not run", l.uid)
}

func uidOf(ctx context.Context) uint32 {
	p, _ := dc.PrincipalOf(ctx)
	return p.UID
}

// Flush implements [Flusher]. The last close runs a line that waits, and the death of a writer drops it.
func (l *Lines) Flush(ctx context.Context) error {
	l.writers.noteClose(ctx)
	return l.ifPending(ctx, func(s *lineState) error {
		if s.Waits() && l.writers.Closed(ctx) {
			l.setLocked(s.Refuse(s.Line, true), nil)
			return errWriterKilled(l.spec.Path)
		}
		if !l.writers.IsLast(ctx, l.closes) {
			return nil
		}
		return l.endLocked(s)
	})
}

// Sync implements [Syncer]. It runs a line that waits, unless only a newline may end that.
func (l *Lines) Sync(ctx context.Context) error {
	if l.spec.NeedsNewline {
		return nil
	}
	return l.ifPending(ctx, l.endLocked)
}

// Close implements [Closer], for a last close that was taken for another.
func (l *Lines) Close(ctx context.Context) error { return l.ifPending(ctx, l.endLocked) }

// ifPending calls fn with the turn, if there is a line to run or an error to report.
func (l *Lines) ifPending(ctx context.Context, fn func(*lineState) error) error {
	if s := l.now.Load(); !s.Waits() && s.failed == nil {
		return nil
	}
	if err := l.lock(ctx); err != nil {
		return err
	}
	defer l.unlock()
	return fn(l.now.Load())
}

func (l *Lines) endLocked(s *lineState) error {
	next, err := l.runLocked(s)
	l.setLocked(next, nil)
	return cmp.Or(s.failed, err)
}

// runLocked runs the line that waits for its writer, whoever has ended it.
func (l *Lines) runLocked(s *lineState) (lines.State, error) {
	ctx, cancel := context.WithTimeout(l.writer, dc.OpTimeout)
	defer cancel()
	if err := l.checkUserLocked(ctx); err != nil { // after a restart, ctx is the opener's
		return s.Refuse(s.Line, true), err
	}
	return l.spec.End(ctx, s.State)
}

func (l *Lines) setLocked(state lines.State, failed error) {
	s := &lineState{state, failed, make(chan struct{})}
	if old := l.now.Swap(s); old != nil {
		close(old.replaced)
	}
	if l.pause != nil {
		l.pause.Stop()
	}
	if l.awaitsPause() {
		l.pause = time.AfterFunc(commandPause, func() { l.paused(s) })
	}
}

// A pauser is a [Settler] that may have a command which runs after commandPause.
type pauser interface{ awaitsPause() bool }

func (l *Lines) awaitsPause() bool {
	return l.now.Load().Verdict == lines.Doubtful && !l.spec.NeedsNewline
}

func (l *Lines) paused(s *lineState) {
	l.turn <- struct{}{}
	defer l.unlock()
	if l.now.Load() != s || Stopping(l.writer) { // the writer has gone on, or waits for the next daemon
		return
	}
	next, err := l.runLocked(s)
	Report(l.writer, err)
	l.setLocked(next, err)
}

// Settling implements [Settler].
func (l *Lines) Settling() <-chan struct{} {
	if s := l.now.Load(); s.Waits() && !l.spec.NeedsNewline {
		return s.replaced
	}
	return nil
}

// Idle tells, without blocking, whether a crash would lose nothing.
func (l *Lines) Idle() bool {
	s := l.now.Load()
	return !s.Waits() && !s.Broken && s.failed == nil
}

// Save describes l for [NewLines]. It runs nothing.
func (l *Lines) Save() *SavedLines {
	l.turn <- struct{}{}
	defer l.unlock()
	if l.pause != nil {
		l.pause.Stop()
	}
	s := l.now.Load()
	return &SavedLines{s.State, l.uid, new(l.writers.Save()), SaveError(s.failed)}
}

// Release drops a line that still waits. There is one only if the daemon ends, or the opener is refused by now.
func (l *Lines) Release() {
	l.turn <- struct{}{}
	defer l.unlock()
	l.setLocked(lines.State{}, nil)
}

func (l *Lines) lock(ctx context.Context) error {
	select {
	case l.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (l *Lines) unlock() { <-l.turn }

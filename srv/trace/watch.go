package trace

import (
	"context"
	"fmt"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
)

const (
	// MaxWatchersPerUser is how many readers of live one user can have on a node.
	MaxWatchersPerUser = 16
	// MaxWatchers is how many all users but root can have together.
	MaxWatchers = 64
	// MaxQueuedOps is how many operations a node holds for a reader. It drops what comes after them.
	MaxQueuedOps = 16384

	sendDelay  = 20 * time.Millisecond // to gather the operations of one message
	chunkBytes = 128 * dc.KiB
)

// A watch turns the operations of this node that one reader wants into lines.
type watch struct {
	s       *Service
	uid     uint32
	json    bool
	watcher *span.Watcher
	spare   []span.Op
}

// watch starts to watch for p. process, if not nil, is a further condition, which is asked before f.
func (s *Service) watch(p dc.Principal, f Filter, process func(*span.Op) bool) (*watch, error) {
	s.mu.Lock()
	total := 0
	for _, n := range s.watchers {
		total += n
	}
	full := s.watchers[p.UID] >= MaxWatchersPerUser || p.UID != 0 && total >= MaxWatchers
	if !full {
		s.watchers[p.UID]++
	}
	s.mu.Unlock()
	if full {
		return nil, dc.Errorf(dc.Busy, "trace", "",
			"too many readers of live: the limit is %d for a user and %d in all", MaxWatchersPerUser, MaxWatchers)
	}
	viewer := s.cfg.Access.Viewer(p)
	match := func(op *span.Op) bool { return sees(viewer, op) && (process == nil || process(op)) && f.Matches(op) }
	return &watch{s: s, uid: p.UID, json: f.JSON, watcher: s.cfg.Spans.Watch(MaxQueuedOps, match)}, nil
}

func (w *watch) close() {
	w.watcher.Close()
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	if w.s.watchers[w.uid]--; w.s.watchers[w.uid] == 0 {
		delete(w.s.watchers, w.uid)
	}
}

// run sends lines until ctx ends or send fails, or until end is closed and all before that is sent. send may block and
// keeps its argument.
func (w *watch) run(ctx context.Context, end <-chan struct{}, send func([]byte) error) error {
	node := w.s.member(w.s.cfg.Node).Name
	if !w.s.cfg.Spans.On() {
		note := Note{Note: node + ": tracing is off", Nodes: []string{node}}
		if err := send(note.Append(nil, w.json)); err != nil {
			return err
		}
	}
	for {
		select {
		case <-w.watcher.Ready():
		case <-end:
			return w.flush(node, send)
		case <-ctx.Done():
			return ctx.Err()
		}
		select {
		case <-time.After(sendDelay):
		case <-w.watcher.Ready():
		case <-ctx.Done():
		}
		if err := w.flush(node, send); err != nil {
			return err
		}
	}
}

func (w *watch) flush(node string, send func([]byte) error) error {
	const usualLine = 128
	ops, dropped := w.watcher.Take(w.spare)
	c := w.s.clock()
	var lines []byte
	for i := range ops {
		if lines == nil {
			lines = make([]byte, 0, min(usualLine*(len(ops)-i), chunkBytes+dc.KiB))
		}
		op := w.s.describe(&ops[i], c)
		if op.Node = node; w.json {
			lines = op.AppendJSON(lines)
		} else {
			lines = op.AppendLine(lines)
		}
		if len(lines) >= chunkBytes {
			if err := send(lines); err != nil {
				return err
			}
			lines = nil
		}
	}
	w.spare = ops
	if dropped > 0 {
		text := fmt.Sprintf("%s: %d operations dropped: the reader is too slow", node, dropped)
		lines = Note{Note: text, Nodes: []string{node}, Dropped: dropped}.Append(lines, w.json)
	}
	if len(lines) == 0 {
		return nil
	}
	return send(lines)
}

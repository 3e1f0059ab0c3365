package kv

import (
	"context"
	"maps"
	"slices"
	"sync"

	"missingos/srv/dc"
)

// A command that pins its rows is their only writer until it is applied (docs/design/unique.md#refusals). The row queue
// cannot promise that, since most writes skip it.

// writers are the commands between the gate's last step and their application.
type writers struct {
	mu      sync.Mutex
	all     map[*writer]bool
	pinning []*writer
}

// A writer is guarded by the mu of its writers.
type writer struct {
	footprint *footprint
	pins      bool
	rows      *rowSet       // made on demand, since pins are rare
	left      chan struct{} // the same
}

// enter waits for the earlier commands that pin rows which f changes. With pins it also waits for those that change
// rows which f names, and later ones wait until leave is called.
func (ws *writers) enter(ctx context.Context, f *footprint, pins bool) (leave func(), err error) {
	if len(f.changed) == 0 && !pins {
		return func() {}, nil
	}
	w := &writer{footprint: f, pins: pins}
	for _, left := range ws.add(w) {
		select {
		case <-left:
		case <-ctx.Done():
			ws.remove(w)
			return nil, dc.Errorf(dc.KindOf(ctx.Err()), "kv", "", "waiting for a check of a unique index: %w", ctx.Err())
		}
	}
	return func() { ws.remove(w) }, nil
}

func (ws *writers) add(w *writer) (ahead []chan struct{}) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	rivals := ws.pinning
	if w.pins {
		rivals, ws.pinning = slices.Collect(maps.Keys(ws.all)), append(ws.pinning, w)
	}
	for _, other := range rivals {
		if !w.rowsLocked().overlaps(other.rowsLocked()) {
			continue
		}
		if other.left == nil {
			other.left = make(chan struct{})
		}
		ahead = append(ahead, other.left)
	}
	if ws.all == nil {
		ws.all = map[*writer]bool{}
	}
	ws.all[w] = true
	return ahead
}

func (ws *writers) remove(w *writer) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	delete(ws.all, w)
	ws.pinning = slices.DeleteFunc(ws.pinning, func(other *writer) bool { return other == w })
	if w.left != nil {
		close(w.left)
	}
}

// rowsLocked returns the rows that w changes, and if it pins, also those that it reads.
func (w *writer) rowsLocked() rowSet {
	if w.rows != nil {
		return *w.rows
	}
	w.rows = new(rowsOf(0))
	for _, key := range w.footprint.changed {
		if key.Name == "" { // it is the only one
			*w.rows = wholeTable(key.Table)
			return *w.rows
		}
		w.rows.with(key.Table, [][]byte{[]byte(key.Name)})
	}
	if w.pins {
		for key := range w.footprint.reads {
			w.rows.with(key.Table, [][]byte{[]byte(key.Name)})
		}
	}
	return *w.rows
}

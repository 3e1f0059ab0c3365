package replace

import (
	"context"

	"missingos/srv/dc"
)

// A truncation has succeeded for its caller, but its node commits it only a moment later, on condition that nobody has
// written the value meanwhile. Other nodes' writes therefore wait for it. The mount orders its own node's.
type truncation struct {
	node dc.NodeID
	done chan struct{}
}

// Truncates notes that the step of a replacement that is under way announces a truncation. It lasts until the end of
// the next step, or of the replacement.
func (t *Tracker) Truncates(key Key, id uint64, node dc.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.open[key]; v != nil && v.writers[id] != nil {
		v.writers[id].endTruncation()
		v.writers[id].truncation = &truncation{node, make(chan struct{})}
	}
}

// Truncating reports whether AwaitTruncation would wait.
func (t *Tracker) Truncating(key Key, node dc.NodeID) bool { return len(t.truncations(key, node)) > 0 }

// AwaitTruncation waits for the truncations of a value that other nodes than node have announced.
func (t *Tracker) AwaitTruncation(ctx context.Context, key Key, node dc.NodeID) error {
	return awaitWriters(ctx, t.truncations(key, node))
}

func (t *Tracker) truncations(key Key, node dc.NodeID) (ends []chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.open[key]; v != nil {
		for _, w := range v.writers {
			if w.truncation != nil && w.truncation.node != node {
				ends = append(ends, w.truncation.done)
			}
		}
	}
	return ends
}

func (w *writer) endTruncation() {
	if w.truncation != nil {
		close(w.truncation.done)
		w.truncation = nil
	}
}

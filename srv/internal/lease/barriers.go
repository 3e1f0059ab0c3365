package lease

import (
	"context"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// A barrier holds requests for a file back while another request is under way. Those that queue for the file's turn
// need none among themselves. Changes and reclaims cannot queue, since the first in the queue may be waiting for them.
type barrier struct {
	kind   barrierKind
	node   dc.NodeID  // whose request it is for
	modes  file.Claim // that it concerns
	lifted chan struct{}
}

type barrierKind int

const (
	// recalling holds back other nodes' requests for the claims that are being recalled, but no reclaim, which a holder
	// may need in order to answer. A busy holder asks again as soon as it has stopped writing. That grant would cross
	// its answer, and the recall would be repeated for ever.
	recalling barrierKind = iota
	// truncating holds back nodes that do not have file.ClaimBuffer. A mapped page that such a node buffered would
	// bring back the bytes that are cut off.
	truncating
	// overdue holds back truncations for a request that has waited for one. They could otherwise overlap for ever.
	overdue
)

// BeginTruncation comes before BeforeChange, and lets no further node get file.ClaimBuffer until end is called.
func (t *Table) BeginTruncation(ino file.Ino) (end func()) {
	return t.raise(ino, barrier{kind: truncating, modes: file.ClaimBuffer})
}

// QueueTruncation is [Table.BeginTruncation] after a moment's wait for requests that earlier truncations have held
// back.
func QueueTruncation(ctx context.Context, t *Table, node dc.NodeID, ino file.Ino) (end func()) {
	var earlier []*barrier
	t.mu.Lock()
	if f := t.claims[ino]; f != nil && !t.buffersLocked(node, ino) { // a holder answers no recall while it truncates
		earlier = slices.DeleteFunc(slices.Clone(f.barriers), func(b *barrier) bool { return b.kind != overdue })
	}
	t.mu.Unlock()
	// Nor does a former holder, for which one of those requests may still be waiting.
	ctx, cancel := context.WithTimeout(ctx, t.ttl/2)
	defer cancel()
	for _, b := range earlier {
		_ = awaitClosed(ctx, b.lifted, "") // the order is only for fairness
	}
	return t.BeginTruncation(ino)
}

// raise puts a barrier up until lift is called.
func (t *Table) raise(ino file.Ino, b barrier) (lift func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.fileLocked(ino)
	b.lifted = make(chan struct{})
	f.barriers = append(f.barriers, &b)
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		f.barriers = slices.DeleteFunc(f.barriers, func(o *barrier) bool { return o == &b })
		close(b.lifted)
		t.tidyLocked(ino)
	}
}

// barrierLocked gives a barrier that a request for claims must wait for, or nil.
func (t *Table) barrierLocked(node dc.NodeID, ino file.Ino, want file.Claim, reclaim bool) *barrier {
	f := t.claims[ino]
	if f == nil {
		return nil
	}
	for _, b := range f.barriers {
		switch {
		case b.modes&want == 0:
		case b.kind == recalling && b.node != node && !reclaim:
			return b
		case b.kind == truncating && !t.buffersLocked(node, ino): // a holder may need its claim again to publish
			return b
		}
	}
	return nil
}

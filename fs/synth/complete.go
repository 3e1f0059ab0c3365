package synth

import (
	"context"

	"missingos/srv/dc"
)

// completers are the handles of [Completer]s that are open for writing, by opener and handle number.
type completers map[uint32]map[uint64]*open

func (c completers) add(fh uint64, o *open) {
	if _, ok := o.h.(Completer); !ok || !o.writes || o.opener == 0 { // 0: of another PID namespace
		return
	}
	if c[o.opener] == nil {
		c[o.opener] = map[uint64]*open{}
	}
	c[o.opener][fh] = o
}

func (c completers) remove(fh uint64, o *open) {
	if delete(c[o.opener], fh); len(c[o.opener]) == 0 {
		delete(c, o.opener)
	}
}

func (s *Server) noteLock(o *open) {
	s.mu.Lock()
	defer s.mu.Unlock()
	o.lockedAt = s.lastHandle
}

// completeWrites tells the Completers that the lock of o has guarded. Those opened later are left out, because the
// release of a lock arrives after close(2) has returned, when its opener may be writing the next file.
func (s *Server) completeWrites(ctx context.Context, o *open) {
	var guarded []Completer
	s.mu.Lock()
	for fh, other := range s.completers[o.opener] {
		if other != o && fh <= o.lockedAt {
			guarded = append(guarded, other.h.(Completer))
		}
	}
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, dc.ReplacePause)
	defer cancel()
	for _, c := range guarded {
		c.Complete(ctx)
	}
}

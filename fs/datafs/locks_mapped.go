package datafs

import (
	"context"
	"slices"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// SQLite and LMDB keep a shared lock on the file that they map. One that can lock it exclusively takes itself for the
// only user and resets the content; one that cannot trusts the content. This file refuses the calls that would lead
// them to the wrong conclusion (docs/design/locks.md#dead-holders).

// staleMappers are the handles of the node's own mount that have become stale with the last daemon, are still open, and
// may be mapped for writing.
type staleMappers struct {
	mu      sync.Mutex
	handles map[file.Ino]map[uint64]bool
}

func (s *staleMappers) add(ino file.Ino, fh uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.handles == nil {
		s.handles = map[file.Ino]map[uint64]bool{}
	}
	if s.handles[ino] == nil {
		s.handles[ino] = map[uint64]bool{}
	}
	s.handles[ino][fh] = true
}

func (s *staleMappers) release(ino file.Ino, fh uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.handles[ino], fh)
}

func (s *staleMappers) forget(ino file.Ino) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.handles, ino)
}

func (s *staleMappers) has(ino file.Ino) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.handles[ino]) > 0
}

// checkFormerHolders refuses lock calls on a file that a process has mapped which has lost its locks on it. That
// process may never make a call that tells it so.
func (f *FS) checkFormerHolders(ctx context.Context, ino file.Ino) error {
	former := f.open(ino).formerHolders()
	if len(former) == 0 && !f.own.staleMappers.has(ino) {
		return nil
	}
	mapped, err := mappedFiles(context.WithoutCancel(ctx), true)
	stillMaps := func(h *handle) bool { return mapped.through(h.view, ino) }
	if err == nil && !mapped.through(f.own, ino) && !slices.ContainsFunc(former, stillMaps) {
		f.own.staleMappers.forget(ino)
		for _, h := range former {
			h.unmapped.Store(true)
		}
		return nil
	}
	for _, h := range former {
		_, _ = h.guard(ctx) // which ends its task
	}
	return dc.Errorf(dc.Stale, "lock", ino.String(),
		"a process on this node has lost its locks on the file and still has it mapped; restart that process")
}

// formerHolders returns the handles that have lost their locks and may be mapped for writing. n may be nil.
func (n *inode) formerHolders() (former []*handle) {
	if n == nil {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.writes.Epoch() == 0 {
		return nil
	}
	for _, h := range n.owners {
		if h.losses != n.writes.Epoch() && h.number&readBit != 0 && !h.unmapped.Load() {
			former = append(former, h)
		}
	}
	return former
}

// noteOutcome remembers that a try for an exclusive range has failed, and not because of a holder or a signal.
func (h *handle) noteOutcome(l file.Lock, wait bool, st fuse.Status) {
	answered := st == fuse.OK || st == fuse.EAGAIN || st == fuse.EINTR
	h.failedTry.Store(!answered && !wait && l.Exclusive && !l.Flock)
}

// checkAfterFailedTry refuses a wait for a shared range right after such a failure. LMDB takes any error for "held",
// and goes on with that call.
func (h *handle) checkAfterFailedTry(l file.Lock, wait bool) error {
	if !wait || l.Exclusive || l.Flock || !h.failedTry.Load() {
		return nil
	}
	return dc.Errorf(dc.Unavailable, "lock", l.Ino.String(),
		"the try for an exclusive lock just before has failed without telling whether there is a holder; try again")
}

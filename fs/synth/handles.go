package synth

import (
	"context"
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/srv/dc"
)

// openFile returns the handle that the request h names. It waits for one that is being resumed.
func (s *Server) openFile(cancel <-chan struct{}, h *fuse.InHeader, fh uint64) (*open, fuse.Status) {
	o, ok := s.handle(fh)
	if !ok && !s.awaitResumedFor(cancel, h, fh) {
		return nil, fuse.EINTR
	} else if !ok {
		o, ok = s.handle(fh)
	}
	if !ok {
		return nil, s.noHandle(h, fh)
	}
	return o, fuse.OK
}

// openDir is openFile for a directory. One of a daemon that has crashed is opened again if it is read from its start.
func (s *Server) openDir(cancel <-chan struct{}, in *fuse.ReadIn) (*dirHandle, fuse.Status) {
	if !s.awaitResumedFor(cancel, &in.InHeader, in.Fh) {
		return nil, fuse.EINTR
	}
	s.mu.Lock()
	d, ok := s.dirs[in.Fh]
	s.mu.Unlock()
	if ok {
		return d, fuse.OK
	}
	if in.Fh > s.firstHandle || in.Offset != 0 {
		return nil, s.noHandle(&in.InHeader, in.Fh)
	}
	var out fuse.OpenOut
	if st := s.OpenDir(cancel, &fuse.OpenIn{InHeader: in.InHeader}, &out); st != fuse.OK {
		return nil, st
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	d = s.dirs[out.Fh]
	delete(s.dirs, out.Fh)
	s.dirs[in.Fh] = d // the kernel sends one READDIR of a descriptor at a time
	return d, fuse.OK
}

// awaitResumedFor returns false if the caller of h is asked to stop first. Other signals do not end the wait.
func (s *Server) awaitResumedFor(cancel <-chan struct{}, h *fuse.InHeader, fh uint64) bool {
	if fh > s.firstHandle {
		return true
	}
	ctx, done := s.door.Context(cancel, h, dc.JobRestartLease+dc.OpTimeout)
	defer done()
	return s.awaitResumed(ctx.Done(), fh)
}

// awaitResumed returns false if cancel is closed first.
func (s *Server) awaitResumed(cancel <-chan struct{}, fh uint64) bool {
	if fh > s.firstHandle {
		return true
	}
	s.mu.Lock()
	resumed := s.resuming[fh]
	s.mu.Unlock()
	if resumed == nil {
		return true
	}
	select {
	case <-resumed:
		return true
	case <-cancel:
		return false
	}
}

// noHandle answers a request for a handle that does not exist.
func (s *Server) noHandle(h *fuse.InHeader, fh uint64) fuse.Status {
	if fh > s.firstHandle {
		return fuse.EBADF
	}
	ctx, done := s.door.Context(nil, h, dc.OpTimeout)
	defer done()
	s.mu.Lock()
	lost, known := s.lost[fh]
	s.mu.Unlock()
	path := s.NodePath(h.NodeId)
	if !known {
		return s.door.Status(ctx, dc.Errorf(dc.Stale, "use", path,
			"the node's daemon crashed while the file was open, and any lock on it is lost; open it again"))
	}
	return s.door.Status(ctx, dc.Errorf(dc.Stale, "use", path,
		"the descriptor did not survive a restart of the node's daemon (%s); open the file again", lost.Lost))
}

// lostHarmlessly tells whether a handle is stale, and its close has nothing to report.
func (s *Server) lostHarmlessly(fh uint64) bool {
	if s.awaitResumed(nil, fh); fh > s.firstHandle {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lost[fh].Harmless
}

func (s *Server) forgetLost(fh uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.lost, fh)
}

// HasHandle tells whether a file is open under that number.
func (s *Server) HasHandle(fh uint64) bool {
	_, ok := s.handle(fh)
	return ok
}

// awaitResumedAll returns false if ctx ends first.
func (s *Server) awaitResumedAll(ctx context.Context, handles []uint64) bool {
	return !slices.ContainsFunc(handles, func(fh uint64) bool { return !s.awaitResumed(ctx.Done(), fh) })
}

// awaitHandlesOf waits until the handles of a node have been resumed, for the request h. Its size, or a new handle, may
// depend on their state.
func (s *Server) awaitHandlesOf(h *fuse.InHeader, node uint64) fuse.Status {
	handles := s.ofNode[node]
	if len(handles) == 0 || s.awaitResumedAll(ended, handles) {
		return fuse.OK
	}
	ctx, done := s.door.Context(nil, h, dc.JobRestartLease+dc.OpTimeout)
	defer done()
	if !s.awaitResumedAll(ctx, handles) {
		return s.door.Status(ctx, ctx.Err())
	}
	return fuse.OK
}

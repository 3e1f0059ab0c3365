package synth

import (
	"context"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	// burstTurns is how often the creating thread must change before creations are deferred. One thread gains nothing.
	burstTurns = 16
	// burstGap is the pause that ends a burst.
	burstGap = time.Second
)

// A DeferringCreator is a [Creator] whose Create may be called after the kernel has released the directory's lock, and
// so for many names at once. Its files belong to their creator, and are neither streams nor [Parallel].
type DeferringCreator interface {
	Creator
	// KeyToCreate returns the key that a new file would have, or "" if it must be created under the lock. It must not
	// wait for another node as a rule.
	KeyToCreate(ctx context.Context, name string) string
}

// A burst is a series of successful creations in one directory.
type burst struct {
	thread uint32 // of the last
	last   time.Time
	turns  int
}

func (b *burst) underWay() bool {
	return b != nil && b.turns >= burstTurns && time.Since(b.last) < burstGap
}

// Create implements fuse.RawFileSystem.
func (s *Server) Create(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	if s.deferCreation(cancel, in, name, out) {
		return fuse.OK
	}
	return s.create(cancel, in, name, func(f createdFile) {
		out.EntryOut = fuse.EntryOut{}
		s.fill(&out.Attr, f.Key(), f.attr)
		out.NodeId = s.rememberFile(f.Node, f.place, &out.Attr, &in.InHeader)
		o := newOpen(f.handle, f.by, out.NodeId, f.Key(), &in.InHeader, in.Flags)
		o.user = s.addUser(o.node, &in.InHeader, in.Flags, false)
		s.opened(o, &out.OpenOut)
		s.expectCheck(out.NodeId, in.Pid)
	})
}

// A createdFile has been committed and opened.
type createdFile struct {
	target
	attr   Attr
	handle Handle
	by     *Opener
}

// create checks and commits a creation. If that succeeds, it calls register.
func (s *Server) create(
	cancel <-chan struct{}, in *fuse.CreateIn, name string, register func(createdFile),
) fuse.Status {
	st := s.change(cancel, &in.InHeader, "create", name, func(ctx context.Context, d Dir, at target) (err error) {
		c, ok := d.(Creator)
		if !ok {
			return cannot(ctx, "create", d, name, "files cannot be created here")
		}
		f := createdFile{target: target{place: at.child(name)}}
		if f.by, err = s.mayOpen(ctx, f.target, in.Flags); err != nil {
			return err
		}
		if f.Node, f.handle, err = c.Create(ctx, name, in.Flags, in.Mode&0o7777); err != nil {
			return err
		}
		if f.attr, err = attrOf(ctx, f.target, Node.Attr); err != nil {
			f.handle.Release()
			return err
		}
		register(f)
		return nil
	})
	s.noteCreation(&in.InHeader, st)
	return st
}

// noteCreation continues the burst in the directory of h. A failure ends it, since the next is likely to fail too.
func (s *Server) noteCreation(h *fuse.InHeader, st fuse.Status) {
	s.mu.Lock()
	defer s.mu.Unlock()
	dir := s.nodes[h.NodeId]
	if dir == nil {
		return
	}
	if dir.burst == nil || st != fuse.OK || time.Since(dir.burst.last) >= burstGap {
		dir.burst = &burst{}
	}
	if dir.burst.thread != h.Pid {
		dir.burst.turns++
	}
	dir.burst.thread, dir.burst.last = h.Pid, time.Now()
}

// deferCreation answers a CREATE without committing it, if that is safe and worthwhile. All that the node can refuse by
// itself is left to [Server.create].
func (s *Server) deferCreation(cancel <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) bool {
	at := s.inBurst(in.NodeId)
	d, ok := at.Node.(DeferringCreator)
	if !ok || !s.kernelChecksCreated.Load() || in.Flags&unix.O_EXCL != 0 {
		return false
	}
	ctx, done := s.door.Context(cancel, &in.InHeader, dc.OpTimeout)
	defer done()
	key, file := d.KeyToCreate(ctx, name), at.child(name)
	if key == "" || s.mayChange(ctx, "create", at, name) != nil {
		return false
	}
	if _, err := s.mayOpen(ctx, target{place: file}, in.Flags); err != nil {
		return false
	}
	c := s.addCreation(in, name, key, file)
	if c == nil {
		return false
	}
	who, _ := dc.PrincipalOf(ctx)
	out.EntryOut, out.OpenOut = fuse.EntryOut{NodeId: c.node}, fuse.OpenOut{Fh: c.handle, OpenFlags: fileOpenFlags}
	s.fill(&out.Attr, key, Attr{Mode: in.Mode, UID: who.UID, GID: who.GID})
	return true
}

// inBurst returns the directory with an id, or the zero target if it has no burst.
func (s *Server) inBurst(id uint64) target {
	s.mu.Lock()
	defer s.mu.Unlock()
	if dir := s.nodes[id]; dir != nil && dir.burst.underWay() {
		return target{dir.node, dir.place}
	}
	return target{}
}

// expectCheck notes the thread that has created a file under the directory's lock, for [Server.observeCheck].
func (s *Server) expectCheck(id uint64, thread uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.nodes[id]; e != nil {
		e.creator = thread
	}
}

// observeCheck learns from a GETATTR that this kernel asks about a new file within the open(2) that has created it. A
// later open would have looked the file up again.
func (s *Server) observeCheck(ctx context.Context, h *fuse.InHeader) {
	if s.kernelChecksCreated.Load() {
		return
	}
	s.mu.Lock()
	e := s.nodes[h.NodeId]
	first := e != nil && e.creator == h.Pid && e.lookups == 1
	if first {
		e.creator = 0
	}
	s.mu.Unlock()
	if !first {
		return
	}
	if flags, ok := Opening(ctx); ok && flags&unix.O_CREAT != 0 {
		s.kernelChecksCreated.Store(true)
	}
}

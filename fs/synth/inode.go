package synth

import (
	"context"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/fs/synth/internal/copies"
	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// Package copies decides what the kernel's size and pages of a file may be. This file gives it a lock and a clock, and
// performs its actions. See docs/design/synthetic.md#sendfile-and-splice.

// copyPoll is how often a request that waits for the end of a copy looks for it.
const copyPoll = copies.ReaderWait / 200

// A kernelInode is the state of one node id in the kernel.
type kernelInode struct {
	mu      sync.Mutex
	state   copies.Inode
	targets map[*copies.User]statTarget // of the users whose handle is one
}

// An inodeUser is an open file of a kernelInode, whose mutex guards its state.
type inodeUser struct {
	server *Server
	node   uint64
	inode  *kernelInode
	state  *copies.User
}

func stampOf(a *fuse.Attr) copies.Stamp {
	perm := copies.Permission{Mode: a.Mode, UID: a.Uid, GID: a.Gid}
	return copies.Stamp{Size: int64(a.Size), Modified: a.ModTime().UnixNano(), Perm: perm}
}

func requestOf(h *fuse.InHeader) copies.Request {
	return copies.Request{Thread: h.Pid, UID: h.Uid, Unique: h.Unique, At: time.Now()}
}

// perform does what an event has asked for. It waits for the reads of pages, so the caller must hold no lock.
func (s *Server) perform(node uint64, k *kernelInode, a copies.Actions) {
	if !a.DropPages && !a.EvictPages {
		return
	}
	serves := !s.door.ending.Load() // or the read of a locked page might never end
	if serves {
		s.kernel.dropPages(node)
	}
	if a.EvictPages {
		return
	}
	if serves && a.GrowTo > 0 {
		s.kernel.growTo(node, a.GrowTo)
		s.kernel.dropPages(node) // a mapping may have read the page into which that has stored
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.state.Done(time.Now(), serves)
}

// await returns once a condition on the state is false, or the limit has passed.
func (k *kernelInode) await(ctx context.Context, limit time.Duration, waits func() bool) {
	for began := time.Now(); ; {
		k.mu.Lock()
		again := waits()
		k.mu.Unlock()
		if !again || time.Since(began) >= limit || ctx.Err() != nil {
			return
		}
		retry.Sleep(ctx, max(copyPoll, time.Since(began)/16))
	}
}

// open is [copies.Inode.Open].
func (s *Server) open(node uint64, k *kernelInode, h *fuse.InHeader, flags uint32, unsized, mayRefuse bool) *inodeUser {
	truncates := flags&unix.O_TRUNC != 0
	mode := copies.Mode{Writes: writes(flags), Truncates: truncates, Unsized: unsized, MayRefuse: mayRefuse}
	k.mu.Lock()
	defer k.mu.Unlock()
	state := k.state.Open(requestOf(h), mode)
	if state == nil {
		return nil
	}
	return &inodeUser{server: s, node: node, inode: k, state: state}
}

// awaitReaders lets the readers that have just opened the inode finish, so that a writer in a thread can have it too.
func (k *kernelInode) awaitReaders(ctx context.Context, thread uint32, truncates bool, within time.Duration) {
	k.mu.Lock()
	k.state.WriterWaits()
	k.mu.Unlock()
	k.await(ctx, within, func() bool {
		return k.state.HoldsUp(copies.Request{Thread: thread, At: time.Now()}, truncates, within)
	})
	k.mu.Lock()
	defer k.mu.Unlock()
	k.state.WriterGoesOn()
}

// look is [copies.Inode.Look].
func (s *Server) look(node uint64, k *kernelInode, h *fuse.InHeader, stamp copies.Stamp) {
	k.mu.Lock()
	actions := k.state.Look(requestOf(h), stamp)
	k.mu.Unlock()
	s.perform(node, k, actions)
}

// lookUp notes the answer to a lookup. It returns false if that would disturb a copy, and needs another inode.
func (s *Server) lookUp(node uint64, k *kernelInode, h *fuse.InHeader, stamp copies.Stamp) bool {
	s.look(node, k, h, stamp)
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.LookUp(requestOf(h), stamp)
}

func (k *kernelInode) lookUpAnyway(h *fuse.InHeader, stamp copies.Stamp) (hide bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.LookUpAnyway(requestOf(h), stamp)
}

func (k *kernelInode) shareInstead() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.ShareInstead(time.Now())
}

// noteSetAttr notes the answer to a SETATTR.
func (s *Server) noteSetAttr(k *kernelInode, h *fuse.InHeader, stamp copies.Stamp) {
	s.look(h.NodeId, k, h, stamp)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.state.SetAttr(requestOf(h), stamp)
}

// getAttr notes the answer to a GETATTR or STATX. It may first wait a moment for the end of a copy.
func (s *Server) getAttr(
	ctx context.Context, k *kernelInode, h *fuse.InHeader, stamp copies.Stamp, seeks bool,
) (_ copies.Verdict, byName bool) {
	k.mu.Lock()
	stat, actions := k.state.BeginStat(requestOf(h), stamp, seeks)
	delayed := k.state.Delays(stat)
	k.mu.Unlock()
	s.perform(h.NodeId, k, actions)
	if delayed {
		k.await(ctx, dc.ReplacePause, func() bool { return k.state.Delays(stat) })
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.EndStat(requestOf(h), stat), stat.ByName
}

func (k *kernelInode) mustRaise() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.MustRaise()
}

// An expectedRead is that of a statTarget which a thread has opened.
type expectedRead struct {
	opener uint32
	target statTarget
}

func (k *kernelInode) expected(uid uint32) (reads []expectedRead) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, u := range k.state.Expected(uid) {
		if target := k.targets[u]; target != nil {
			reads = append(reads, expectedRead{u.Opener(), target})
		}
	}
	return reads
}

// setHandle completes a user before the kernel knows of it.
func (u *inodeUser) setHandle(h Handle) {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	if target, ok := h.(statTarget); ok {
		if k.targets == nil {
			k.targets = map[*copies.User]statTarget{}
		}
		k.targets[u.state] = target
	}
	if stream, ok := h.(Streamer); ok && stream.Stream() {
		u.state.SetStream()
	}
}

func (u *inodeUser) setWhole() {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.state.SetWhole()
}

func (u *inodeUser) pageState() copies.State {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	return u.state.State()
}

// pages returns the content of the inode's pages for a read, if the user may have it.
func (u *inodeUser) pages(in *fuse.ReadIn) ([]byte, fuse.Status) {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	return pagesOrStatus(u.state.Pages(requestOf(&in.InHeader), int64(in.Offset), int64(in.Offset)+int64(in.Size)))
}

func pagesOrStatus(content []byte, refusal copies.Refusal) ([]byte, fuse.Status) {
	switch refusal {
	case copies.NoCopy:
		return nil, fuse.EINVAL
	case copies.Mixed:
		return nil, fuse.Status(unix.ESTALE)
	}
	return content, fuse.OK
}

// beginCopy is [inodeUser.pages] for a user that is in no copy yet, and has fetched v.
func (u *inodeUser) beginCopy(in *fuse.ReadIn, v copies.Version) ([]byte, fuse.Status) {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.state.BeginCopy(time.Now(), v)
	return pagesOrStatus(u.state.PagesAgain(requestOf(&in.InHeader), int64(in.Offset), int64(in.Offset)+int64(in.Size)))
}

// maps tells whether a read of pages, whose thread is in the call c, is for a mapping. An unknown call copies.
func (u *inodeUser) maps(c caller.Call) bool {
	call := copies.OtherCall
	if c == nil || c.Copies() {
		call = copies.Copying
	} else if c.Is(caller.PageFault) {
		call = copies.Faulting
	}
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	return u.state.Maps(call)
}

// report passes on an event of the user that can end a copy.
func (u *inodeUser) report(event func() copies.Actions) {
	u.inode.mu.Lock()
	actions := event()
	u.inode.mu.Unlock()
	u.server.perform(u.node, u.inode, actions)
}

func (u *inodeUser) endCopy() { u.report(u.state.EndCopy) }

func (u *inodeUser) resumed() { u.report(u.state.Resumed) }

func (u *inodeUser) read(h *fuse.InHeader) {
	u.report(func() copies.Actions { return u.state.Read(requestOf(h)) })
}

func (u *inodeUser) write(h *fuse.InHeader, end int64) {
	u.report(func() copies.Actions { return u.state.Write(requestOf(h), end) })
}

func (u *inodeUser) flush(h *fuse.InHeader) {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.state.Flush(requestOf(h))
}

func (u *inodeUser) release() {
	u.report(func() copies.Actions {
		delete(u.inode.targets, u.state)
		return u.state.Release()
	})
}

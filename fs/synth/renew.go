package synth

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/fs/internal/caller"
	"missingos/fs/synth/internal/copies"
	"missingos/srv/dc"
)

// heldInodes counts the handles that read a [WholeReader], by key and inode. One file can have many inodes.
type heldInodes map[string]map[heldInode]int

type heldInode struct {
	node uint64
	*kernelInode
}

func (o *open) readsWhole() bool {
	_, whole := o.h.(WholeReader)
	return whole && o.flags&unix.O_ACCMODE != unix.O_WRONLY
}

func (h heldInodes) add(o *open) {
	if !o.readsWhole() {
		return
	}
	if h[o.key] == nil {
		h[o.key] = map[heldInode]int{}
	}
	h[o.key][heldInode{o.node, o.user.inode}]++
	o.user.setWhole()
}

func (h heldInodes) remove(o *open) {
	inodes, k := h[o.key], heldInode{o.node, o.user.inode}
	switch {
	case !o.readsWhole():
	case inodes[k] > 1:
		inodes[k]--
	case len(inodes) > 1:
		delete(inodes, k)
	default:
		delete(h, o.key)
	}
}

// renew makes the descriptors of a process serve the version whose attributes a its stat(2) is about to show. verdict
// is that for the inode which has got the request.
func (s *Server) renew(ctx context.Context, h *fuse.InHeader, a *fuse.Attr, byName bool, verdict copies.Verdict) {
	// Nearly always no descriptor is behind, and nothing has to be known of the caller.
	held := s.heldInodesOf(h)
	question := copies.Question{Request: requestOf(h), Stamp: stampOf(a), ByName: byName}
	var behind []heldInode
	for _, k := range held {
		concerned := byName
		if k.node == h.NodeId {
			concerned = verdict != copies.MustApply // a renewal would keep the kernel from that
		}
		if concerned && k.behind(question) {
			behind = append(behind, k)
		}
	}
	if len(behind) == 0 {
		return
	}

	process, stats := askerOf(ctx, h.Pid, a.Ino, held)
	if !stats {
		return
	}
	for _, k := range behind {
		s.renewInode(ctx, k, question, process, a.Ino)
	}
}

// renewInode is [copies.Inode.Renew]. While that waits, it looks at the inode's other processes again now and then.
func (s *Server) renewInode(ctx context.Context, k heldInode, q copies.Question, p copies.Process, ino uint64) {
	var actions copies.Actions
	for began, wait := time.Now(), true; wait && time.Since(began) < dc.OpTimeout && ctx.Err() == nil; {
		p.Sights = map[uint32]copies.Sight{}
		for _, thread := range k.others(p) {
			p.Sights[thread] = sightOf(ctx, thread, q.Thread, ino)
		}
		k.await(ctx, copies.ReaderWait, func() bool {
			pause := dc.ReplacePause
			if time.Since(began) >= pause { // a copy that goes on and on must not hold up the stat
				pause = 0
			}
			q.At = time.Now()
			actions, wait = k.state.Renew(q, p, pause)
			return wait
		})
	}
	s.perform(k.node, k.kernelInode, actions)
}

// sightOf returns what /proc shows of a thread that has used the file ino, for a stat(2) by the thread asker.
func sightOf(ctx context.Context, thread, asker uint32, ino uint64) (s copies.Sight) {
	if !caller.Visible(thread) {
		return s
	}
	s.Copying = caller.CallNow(thread).Copies()
	s.Stranger = caller.DescendsFrom(asker, thread) != caller.Yes
	HasDescriptor(ctx, thread, func(d Descriptor) bool {
		if d.Inode == ino && d.Flags&unix.O_ACCMODE != unix.O_WRONLY {
			s.Offsets = append(s.Offsets, d.Position)
		}
		return false
	})
	return s
}

// heldInodesOf returns the inodes through which the file of the request h is open for reading.
func (s *Server) heldInodesOf(h *fuse.InHeader) []heldInode {
	select {
	case <-s.allResumed():
	default:
		_, key, _ := s.known(h.NodeId)
		for node := range s.ofNode {
			if _, other, _ := s.known(node); other == key {
				s.awaitHandlesOf(h, node) // if that fails, so do the reads of those handles
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.nodes[h.NodeId]
	if e == nil || len(s.held[e.key]) == 0 {
		return nil
	}
	return slices.Collect(maps.Keys(s.held[e.key]))
}

// askerOf returns the process of a thread, and false if that is not in stat(2). The kernel sends the same request to
// check the permission of an open, which must not end the copies of other threads. If the call cannot be seen, the
// thread speaks only for itself.
func askerOf(ctx context.Context, thread uint32, ino uint64, held []heldInode) (_ copies.Process, stats bool) {
	call := caller.CallOf(thread)
	if call == nil {
		return copies.Process{Threads: []uint32{thread}}, true
	}
	if !call.Stats() {
		return copies.Process{}, false
	}
	process := copies.Process{Threads: append(caller.Threads(thread), thread)}
	if !slices.ContainsFunc(held, func(k heldInode) bool { return k.usedBy(process) }) {
		process.Heir = HasDescriptor(ctx, thread, func(d Descriptor) bool {
			return d.Inode == ino && d.Flags&(unix.O_ACCMODE|unix.O_PATH) == unix.O_RDONLY
		})
	}
	return process, true
}

func (k *kernelInode) behind(q copies.Question) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.Behind(q)
}

func (k *kernelInode) others(p copies.Process) []uint32 {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.Others(p)
}

func (k *kernelInode) usedBy(p copies.Process) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.state.UsedBy(p)
}

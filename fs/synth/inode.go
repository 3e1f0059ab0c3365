package synth

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"missingos/srv/dc"
	"missingos/srv/dc/retry"
)

// Direct I/O covers only read(2). sendfile(2), splice(2) and copy_file_range(2) end at the size of the kernel's inode,
// and read through its pages. All descriptors of the inode share both, and every answer with attributes sets the size.
// This file follows that state, and pages.go acts on it. See docs/design/synthetic.md#sendfile-and-splice.

// firstReadWait is for how long a descriptor that has not been used is expected to begin a copy.
const firstReadWait = 2 * time.Second

// readerWait is for how long after its open a reader holds up a writer, which then gets another inode.
const readerWait = 50 * time.Millisecond

// A stamp is what the kernel has been told of a file.
type stamp struct {
	size, modified int64
	perm           permission
}

type permission struct{ mode, uid, gid uint32 }

func stampOf(a *fuse.Attr) stamp {
	return stamp{int64(a.Size), a.ModTime().UnixNano(), permission{a.Mode, a.Uid, a.Gid}}
}

// A kernelInode is the state of one node id in the kernel.
type kernelInode struct {
	mu        sync.Mutex
	told      stamp
	known     bool // this daemon has told it something
	truncated bool // told.size is that of O_TRUNC, and not of the value
	size      kernelSize

	opens   int
	unread  int          // how many were opened for reading, however long ago, and have done nothing but copy
	unused  []*inodeUser // those of them that were opened within firstReadWait, oldest first
	writers int
	copy    *pagedCopy

	unsized int  // how many users need the size raised
	raised  bool // the kernel has raisedSize in place of 0
	// sharable says that further readers may use the raised size. Lookups of one name that each give another inode
	// undo each other, so their work grows with the square of the number of threads.
	sharable   bool
	diverted   int // how many lookups the raised size has sent to another inode since divertedAt
	divertedAt time.Time
}

// A pagedCopy is the one version of a file that the inode's pages may have, while somebody may be copying it.
type pagedCopy struct {
	content  []byte
	stamp    stamp
	public   bool // all readers get the same content, and its stamp changes with it
	outdated bool
	users    []*inodeUser
	ended    chan struct{}
	// dropPages takes the pages from the inode. A pipe may still have them, and a smaller size would zero their end.
	// It is nil if an answer is under way that the kernel must apply, and that drops them too.
	dropPages func()
}

// open adds a user. If mayRefuse, it returns nil for one that would disturb a copy, or whose own would be disturbed.
// unsized says that the size is to be raised if it is 0, for which the user must be alone.
func (k *kernelInode) open(h *fuse.InHeader, flags uint32, unsized, mayRefuse bool) *inodeUser {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.expireLocked()
	k.size.hear(h)
	truncates := flags&unix.O_TRUNC != 0
	u := &inodeUser{inode: k, opener: h.Pid, uid: h.Uid, openedAt: time.Now(), writing: writes(flags) || truncates}
	u.unsized = unsized && k.told.size == 0
	joins := k.copy != nil && k.copy.public && !k.copy.outdated && !u.writing
	conflicts := k.copy != nil && !joins ||
		k.unsized > 0 || u.unsized && (k.opens > 0 || k.size.beingEntered()) ||
		truncates && k.unread > 0 && k.told.size > 0 ||
		!u.writing && (k.writers > 0 || k.truncated || !k.size.certain)
	shares := k.sharable && u.unsized && !truncates
	if conflicts && mayRefuse && !shares {
		return nil
	}
	if k.opens++; u.unsized {
		k.unsized++
	}
	if u.writing {
		k.writers++
	} else {
		k.unused, u.unread = append(k.unused, u), true
		k.unread++
	}
	if joins {
		k.copy.users = append(k.copy.users, u)
	}
	if truncates {
		k.tellLocked(h, setsSize, stamp{perm: k.told.perm})
		k.truncated = true
	}
	return u
}

// awaitReaders lets the readers that have just opened the inode finish, so that a writer in a thread can have it too.
// The writer of a watched file gets no other.
func (k *kernelInode) awaitReaders(ctx context.Context, thread uint32, truncates bool) {
	recent := func(u *inodeUser) bool {
		return (u.opener != thread || u.closed) && time.Since(u.openedAt) < readerWait
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.writers++ // later readers get another inode
	defer func() { k.writers-- }()
	for began := time.Now(); time.Since(began) < readerWait; {
		copies := k.copy != nil && (len(k.copy.users) == 0 || slices.ContainsFunc(k.copy.users, recent))
		mayCopy := truncates && k.told.size > 0 && slices.ContainsFunc(k.unused, recent)
		if !copies && !mayCopy || ctx.Err() != nil {
			return
		}
		k.mu.Unlock()
		retry.Sleep(ctx, readerWait/200)
		k.mu.Lock()
	}
}

func (k *kernelInode) expireLocked() {
	for len(k.unused) > 0 && time.Since(k.unused[0].openedAt) > firstReadWait {
		k.unused = k.unused[1:]
	}
}

// tellLocked notes attributes that the kernel is about to get, in the answer to h.
func (k *kernelInode) tellLocked(h *fuse.InHeader, kind answerKind, s stamp) {
	k.size.tell(h, kind, s.size)
	k.told, k.known, k.raised, k.truncated = s, true, false, false
	if k.copy != nil && s != k.copy.stamp {
		k.copy.outdated = true
	}
}

// setAttr notes the answer to a SETATTR, which the kernel applies in any case.
func (k *kernelInode) setAttr(h *fuse.InHeader, s stamp) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.protectsLocked(s, func(u *inodeUser) bool { return u.copiesIn(h.Pid) })
	k.tellLocked(h, setsSize, s)
}

// lookUp notes the answer to a lookup. It returns false if that would disturb a copy, and needs another inode.
func (k *kernelInode) lookUp(h *fuse.InHeader, s stamp) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.unsized > 0 || k.protectsLocked(s, func(u *inodeUser) bool { return u.copiesIn(h.Pid) }) {
		return false
	}
	k.tellLocked(h, mayBeUnused, s)
	return true
}

// shareInstead counts a lookup that would need another inode, and tells whether it should get this one after all.
func (k *kernelInode) shareInstead() bool {
	const maxDiverted = 256 // in a second
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Since(k.divertedAt) > time.Second {
		k.diverted, k.divertedAt = 0, time.Now()
	}
	k.diverted++
	k.sharable = k.sharable || k.unsized > 0 && k.diverted > maxDiverted
	return k.sharable
}

// protectsLocked tells whether the file has changed under a copy. The users for which restarts is true have asked for
// its new size, and so are done with the old content.
func (k *kernelInode) protectsLocked(s stamp, restarts func(*inodeUser) bool) bool {
	if k.copy == nil || s == k.copy.stamp {
		return false
	}
	k.copy.outdated = true
	k.leaveCopyLocked(restarts)
	return k.copy != nil
}

// leaveCopyLocked ends the copy with its last user. It releases the lock to drop the pages, unless a copier has left,
// whose reads ahead might still have some of them locked.
func (k *kernelInode) leaveCopyLocked(leaves func(*inodeUser) bool) {
	c, reading := k.copy, false
	if c == nil || len(c.users) == 0 {
		return
	}
	c.users = slices.DeleteFunc(c.users, func(u *inodeUser) bool {
		left := leaves(u)
		reading = reading || left && u.copier != 0
		return left
	})
	if len(c.users) > 0 {
		return
	}
	if c.outdated = true; !reading && c.dropPages != nil {
		drop := c.dropPages
		k.mu.Unlock()
		drop()
		k.mu.Lock()
		k.size.dropped()
	}
	k.copy = nil
	close(c.ended)
}

// getAttr notes the answer to a GETATTR, or returns true if the kernel must not apply it. That of SEEK_END is always
// applied, as are new permissions.
func (k *kernelInode) getAttr(ctx context.Context, h *fuse.InHeader, s stamp, seeks bool) (hide bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	lookedUp := k.size.hear(h)
	var left []*inodeUser
	restarts := func(u *inodeUser) bool {
		own := u.copiesIn(h.Pid) || !lookedUp && (k.opens == 1 || u.copier == 0 && u.opener == h.Pid)
		if own && u.copier == 0 {
			left = append(left, u)
		}
		return own
	}
	c := k.copy
	if c != nil && seeks && s != c.stamp {
		c.dropPages = nil
	}
	if k.protectsLocked(s, restarts) && (len(left) > 0 || seeks && s.size != k.told.size) {
		k.awaitCopyLocked(ctx, c, left)
	}
	return k.answerLocked(h, setsSize, s, seeks)
}

// answer notes attributes for a thread that must have this inode, or returns true if the kernel must not apply them.
func (k *kernelInode) answer(h *fuse.InHeader, kind answerKind, s stamp) (hide bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.answerLocked(h, kind, s, false)
}

func (k *kernelInode) answerLocked(h *fuse.InHeader, kind answerKind, s stamp, seeks bool) (hide bool) {
	needed := k.protectsLocked(s, func(*inodeUser) bool { return false }) || k.unsized > 0 && s.size == 0
	if needed && !seeks && (s.perm == k.told.perm || !k.known) {
		k.size.hide(h, kind)
		return true
	}
	k.tellLocked(h, kind, s)
	return false
}

// awaitCopyLocked waits a moment for the end of a copy, so that a new size can be applied. If it goes on, the users
// that have left join it again, since they will find its pages.
func (k *kernelInode) awaitCopyLocked(ctx context.Context, c *pagedCopy, left []*inodeUser) {
	k.mu.Unlock()
	select {
	case <-c.ended:
	case <-ctx.Done():
	case <-time.After(dc.ReplacePause):
	}
	k.mu.Lock()
	for _, u := range left {
		if len(c.users) > 0 && slices.Contains(k.unused, u) {
			c.users = append(c.users, u)
		}
	}
}

// mustRaise tells whether the kernel's size has to be raised now, which the caller then does.
func (k *kernelInode) mustRaise() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	must := k.unsized > 0 && k.told.size == 0 && !k.raised
	k.raised = k.raised || must
	return must
}

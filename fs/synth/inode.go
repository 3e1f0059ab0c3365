package synth

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Direct I/O covers only read(2). sendfile(2), splice(2) and copy_file_range(2) end at the size of the kernel's inode,
// and read through its pages. All descriptors of the inode share both, and every answer with attributes sets the size.
// This file follows that state without any I/O; pages.go acts on it. See docs/design/synthetic.md#sendfile-and-splice.

const (
	// firstReadWait is for how long a descriptor that has not been used is expected to begin a copy.
	firstReadWait = 2 * time.Second
	// answerWait is after how long a thread is taken to have handled an answer, if no request of its own says so.
	answerWait = 100 * time.Millisecond
	// maxEntering bounds kernelInode.entering, in which a lookup stays if no GETATTR follows it.
	maxEntering = 64
)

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
	mu      sync.Mutex
	told    stamp
	toldTo  uint32 // a thread
	toldAt  time.Time
	handled bool // that thread has sent another request since
	// certain says that the kernel has told.size. Of two answers that overlap it keeps whichever it handles first.
	certain   bool
	truncated bool     // told.size is that of O_TRUNC, and not of the value
	entering  []uint32 // threads whose lookup has not been followed by a GETATTR
	changedAt int      // the first so many of them were told another size

	opens   int
	unused  []*inodeUser // that were opened for reading within firstReadWait, oldest first
	writers int
	copy    *pagedCopy

	unsized int  // how many users need the size raised
	raised  bool // the kernel has raisedSize in place of 0
}

// An inodeUser is an open file of a kernelInode, whose mutex guards it.
type inodeUser struct {
	inode    *kernelInode
	opener   uint32 // a thread
	uid      uint32
	openedAt time.Time

	writing, wrote bool       // it counts as a writer until a close follows a write
	unsized        bool       // its file showed the size 0, whatever it contains
	hasContent     bool       // it has been read, or found not to be empty
	copier         uint32     // the thread that has last read pages through it
	shown          statTarget // nil unless its handle is one
}

// A pagedCopy is the one version of a file that the inode's pages may have, while somebody may be copying it.
type pagedCopy struct {
	content  []byte
	stamp    stamp
	public   bool // all readers get the same content, and its stamp changes with it
	outdated bool
	users    []*inodeUser
	ended    chan struct{}
}

// open adds a user. If mayRefuse, it returns nil for one that would disturb a copy, or whose own would be disturbed.
// unsized says that the size is to be raised if it is 0, for which the user must be alone.
func (k *kernelInode) open(h *fuse.InHeader, flags uint32, unsized, mayRefuse bool) *inodeUser {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.expireLocked()
	k.handled = k.handled || h.Pid == k.toldTo
	truncates := flags&unix.O_TRUNC != 0
	u := &inodeUser{inode: k, opener: h.Pid, uid: h.Uid, openedAt: time.Now(), writing: writes(flags) || truncates}
	u.unsized = unsized && k.told.size == 0
	joins := k.copy != nil && k.copy.public && !k.copy.outdated && !u.writing
	conflicts := k.copy != nil && !joins ||
		k.unsized > 0 || u.unsized && k.opens+len(k.entering) > 0 ||
		truncates && len(k.unused) > 0 ||
		!u.writing && (k.writers > 0 || k.truncated)
	if conflicts && mayRefuse {
		return nil
	}
	if k.opens++; u.unsized {
		k.unsized++
	}
	if u.writing {
		k.writers++
	} else {
		k.unused = append(k.unused, u)
	}
	if joins {
		k.copy.users = append(k.copy.users, u)
	}
	if truncates {
		k.tellLocked(stamp{perm: k.told.perm}, h.Pid)
		k.truncated = true
	}
	return u
}

func (k *kernelInode) expireLocked() {
	for len(k.unused) > 0 && time.Since(k.unused[0].openedAt) > firstReadWait {
		k.unused = k.unused[1:]
	}
}

// tellLocked notes attributes that the kernel is about to get, in the answer to a thread.
func (k *kernelInode) tellLocked(s stamp, thread uint32) {
	now := time.Now()
	overlaps := thread != k.toldTo && !k.handled && now.Sub(k.toldAt) < answerWait
	if s.size != k.told.size {
		k.certain, k.changedAt = false, len(k.entering)
	}
	k.told, k.toldTo, k.toldAt, k.certain = s, thread, now, k.certain || !overlaps
	k.handled, k.raised, k.truncated = false, false, false
	if k.copy != nil && s != k.copy.stamp {
		k.copy.outdated = true
	}
}

// tell notes attributes that the kernel applies in any case.
func (k *kernelInode) tell(s stamp, thread uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.protectsLocked(s, func(u *inodeUser) bool { return u.usedBy(thread) })
	k.tellLocked(s, thread)
}

// lookUp notes the answer to a lookup. It returns false if that would disturb a copy, and needs another inode.
func (k *kernelInode) lookUp(s stamp, thread uint32) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.unsized > 0 || k.protectsLocked(s, func(u *inodeUser) bool { return u.copier != 0 && u.copier == thread }) {
		return false
	}
	k.tellLocked(s, thread)
	k.enteredLocked(thread)
	if len(k.entering) == maxEntering {
		k.enteredLocked(k.entering[0])
	}
	k.entering = append(k.entering, thread)
	return true
}

// enteredLocked tells whether the last request of a thread was a lookup.
func (k *kernelInode) enteredLocked(thread uint32) bool {
	i := slices.Index(k.entering, thread)
	if i < 0 {
		return false
	}
	if k.entering = slices.Delete(k.entering, i, i+1); i < k.changedAt {
		k.changedAt--
	} else {
		k.certain = true // the lookup has ended, so the kernel drops the answers that were under way before it
	}
	return true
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

func (k *kernelInode) leaveCopyLocked(leaves func(*inodeUser) bool) {
	if c := k.copy; c != nil {
		if c.users = slices.DeleteFunc(c.users, leaves); len(c.users) == 0 {
			k.copy = nil
			close(c.ended)
		}
	}
}

// getAttr notes the answer to a GETATTR, or returns true if the kernel must not apply it. That of SEEK_END is always
// applied, as are new permissions. A user of an outdated copy waits for the others until wait has passed.
func (k *kernelInode) getAttr(ctx context.Context, s stamp, thread uint32, seeks bool, wait time.Duration) (hide bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	soleUser := !k.enteredLocked(thread) && k.opens == 1
	var left []*inodeUser
	restarts := func(u *inodeUser) bool {
		own := soleUser || u.usedBy(thread)
		if own && u.copier == 0 {
			left = append(left, u)
		}
		return own
	}
	if c := k.copy; k.protectsLocked(s, restarts) && len(left) > 0 && !seeks {
		k.mu.Unlock()
		select {
		case <-c.ended:
		case <-ctx.Done():
		case <-time.After(wait):
		}
		k.mu.Lock()
		if k.copy == c { // they will find its pages
			c.users = append(c.users, slices.DeleteFunc(left, func(u *inodeUser) bool { return !u.unusedLocked() })...)
		}
	}
	needed := k.copy != nil && s != k.copy.stamp || k.unsized > 0 && s.size == 0
	if needed && !seeks && (s.perm == k.told.perm || k.toldAt.IsZero()) {
		return true
	}
	k.tellLocked(s, thread)
	return false
}

// mustRaise tells whether the kernel's size has to be raised now, which the caller then does.
func (k *kernelInode) mustRaise() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	must := k.unsized > 0 && k.told.size == 0 && !k.raised
	k.raised = k.raised || must
	return must
}

// beginCopy makes content the version of the inode's pages, unless another user has just chosen one. It does nothing
// if the kernel has another size, or has been told of a change since before.
func (u *inodeUser) beginCopy(content []byte, before stamp, public bool) {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.copy != nil || k.told != before || !k.certain || before.size != int64(len(content)) {
		return
	}
	k.expireLocked()
	users := append(slices.DeleteFunc(slices.Clone(k.unused), u.is), u)
	if !public && slices.ContainsFunc(users, func(other *inodeUser) bool { return other.uid != u.uid }) {
		return
	}
	k.copy = &pagedCopy{content: content, stamp: before, public: public, users: users, ended: make(chan struct{})}
}

// copied returns the content of the inode's pages for a read by a thread, if the user may have it.
func (u *inodeUser) copied(thread uint32) ([]byte, fuse.Status) {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	switch c := k.copy; {
	case c == nil || !slices.Contains(c.users, u):
		return nil, fuse.EINVAL
	case k.told.size != c.stamp.size: // it was written in place, and read(2) would go on in another version
		return nil, fuse.Status(unix.ESTALE)
	default:
		u.copier = thread
		return c.content, fuse.OK
	}
}

// joinCopy makes the user one of the copy, if that has the same content.
func (u *inodeUser) joinCopy(content []byte) {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	if c := u.inode.copy; c != nil && !slices.Contains(c.users, u) && slices.Equal(c.content, content) {
		c.users = append(c.users, u)
	}
}

func (u *inodeUser) is(other *inodeUser) bool { return u == other }
func (u *inodeUser) unusedLocked() bool       { return slices.Contains(u.inode.unused, u) }

func (u *inodeUser) usedBy(thread uint32) bool {
	return thread != 0 && (u.copier == thread || u.copier == 0 && u.opener == thread)
}

// endCopy notes that the user is doing something other than a copy.
func (u *inodeUser) endCopy() {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.endCopyLocked()
}

func (u *inodeUser) endCopyLocked() {
	u.inode.unused, u.copier = slices.DeleteFunc(u.inode.unused, u.is), 0
	u.inode.leaveCopyLocked(u.is)
}

// read notes a read(2).
func (u *inodeUser) read() {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.hasContent = true
	u.endCopyLocked()
}

// write notes a write by a thread, which makes the kernel's size at least end.
func (u *inodeUser) write(end int64, thread uint32) {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	u.wrote = true
	u.endCopyLocked()
	if !u.unsized {
		k.tellLocked(stamp{size: max(k.told.size, end), perm: k.told.perm}, thread)
	}
}

// flush notes a close(2) by a thread. The release comes too late for the next open of the same program.
func (u *inodeUser) flush(thread uint32) {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.inode.handled = u.inode.handled || thread == u.inode.toldTo
	if u.copier != 0 && u.copier == thread {
		u.endCopyLocked()
	}
	if u.writing && u.wrote {
		u.writing = false
		u.inode.writers--
	}
}

func (u *inodeUser) release() {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	u.endCopyLocked()
	if k.opens--; u.writing {
		k.writers--
	}
	if u.unsized {
		k.unsized--
	}
}

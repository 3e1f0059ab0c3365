package synth

import (
	"slices"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// An inodeUser is an open file of a kernelInode, whose mutex guards it.
type inodeUser struct {
	inode    *kernelInode
	opener   uint32 // a thread
	uid      uint32
	openedAt time.Time

	writing, wrote bool       // it counts as a writer until a close follows a write
	unread         bool       // it counts in kernelInode.unread
	unsized        bool       // its file showed the size 0, whatever it contains
	hasContent     bool       // it has been read, or found not to be empty
	copier         uint32     // the thread that has last read pages through it
	splices        bool       // a thread has been seen to read its pages for a copy
	closed         bool       // its copier has closed it
	shown          statTarget // nil unless its handle is one
}

// beginCopy makes c the version of the inode's pages, or joins a copy of the same content. It does nothing if the
// kernel may have another size, or has been told of a change since c.stamp.
func (u *inodeUser) beginCopy(c *pagedCopy) {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	if other := k.copy; other != nil {
		if len(other.users) > 0 && !slices.Contains(other.users, u) && slices.Equal(other.content, c.content) {
			other.users = append(other.users, u)
		}
		return
	}
	k.expireLocked()
	c.users, c.ended = append(slices.DeleteFunc(slices.Clone(k.unused), u.is), u), make(chan struct{})
	leaks := !c.public && slices.ContainsFunc(c.users, func(other *inodeUser) bool { return other.uid != u.uid })
	if k.told == c.stamp && k.size.certain && c.stamp.size == int64(len(c.content)) && !leaks {
		k.copy = c
	}
}

// copied returns the content of the inode's pages for the read h, if the user may have it.
func (u *inodeUser) copied(h *fuse.InHeader) ([]byte, fuse.Status) {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	k.size.hear(h)
	switch c := k.copy; {
	case c == nil || !slices.Contains(c.users, u):
		return nil, fuse.EINVAL
	case k.told.size != c.stamp.size: // it was written in place, and read(2) would go on in another version
		return nil, fuse.Status(unix.ESTALE)
	default:
		u.copier, u.closed = h.Pid, false
		return c.content, fuse.OK
	}
}

// maps tells whether a read of pages, whose thread is in the call c, is for a mapping. Any call can fault, but a thread
// also goes on to other calls while the kernel reads ahead for its copy.
func (u *inodeUser) maps(c systemCall) bool {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.splices = u.splices || c == nil || c.copies()
	return c.is(pageFault) || !u.splices
}

func (u *inodeUser) is(other *inodeUser) bool { return u == other }

func (u *inodeUser) copiesIn(thread uint32) bool {
	return thread != 0 && u.copier == thread && !u.closed
}

// endCopy notes that the user is doing something other than a copy.
func (u *inodeUser) endCopy() {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.endCopyLocked()
}

func (u *inodeUser) endCopyLocked() {
	if u.unread {
		u.unread = false
		u.inode.unread--
	}
	u.inode.unused = slices.DeleteFunc(u.inode.unused, u.is)
	u.inode.leaveCopyLocked(u.is)
	u.copier = 0
}

// read notes a read(2).
func (u *inodeUser) read(h *fuse.InHeader) {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.inode.size.hear(h)
	u.hasContent = true
	u.endCopyLocked()
}

// write notes a write, which makes the kernel's size at least end.
func (u *inodeUser) write(h *fuse.InHeader, end int64) {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	u.wrote = true
	u.endCopyLocked()
	if !u.unsized {
		k.tellLocked(h, growsSize, stamp{size: max(k.told.size, end), perm: k.told.perm})
	}
}

// flush notes a close(2). The release comes too late for the next open of the same program.
func (u *inodeUser) flush(h *fuse.InHeader) {
	u.inode.mu.Lock()
	defer u.inode.mu.Unlock()
	u.inode.size.hear(h)
	u.closed = u.closed || u.copier == h.Pid
	if u.writing && u.wrote {
		u.writing = false
		u.inode.writers--
	}
}

func (u *inodeUser) release() {
	k := u.inode
	k.mu.Lock()
	defer k.mu.Unlock()
	u.copier = 0 // the release follows its last read
	u.endCopyLocked()
	if k.opens--; u.writing {
		k.writers--
	}
	if u.unsized {
		k.unsized--
		k.sharable = k.sharable && k.unsized > 0
	}
}

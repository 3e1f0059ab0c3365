package copies

import (
	"bytes"
	"slices"
	"time"
)

// A User is an open file of an [Inode].
type User struct {
	inode                *Inode
	opener, uid          uint32 // a thread, and its user
	openedAt, expectedAt time.Time
	activeAt             time.Time // of its open, or of its last read of a page

	readOnly       bool
	writing, wrote bool   // it counts as a writer until a close follows a write
	unread         bool   // it counts in Inode.unread
	unsized        bool   // its file showed the size 0, whatever it contains
	hasContent     bool   // it has been read, or found not to be empty
	copier         uint32 // the thread that has last read pages through it, until it does something else
	splices        bool   // a thread has been seen to read its pages for a copy
	closed         bool   // its copier has closed it

	// These are for renewals.
	whole     bool   // its content is replaced as a whole
	mayCopy   bool   // it has asked for pages, or may have under an earlier daemon
	lastPager uint32 // the thread that has last asked
	shown     Stamp  // of its open or its last renewal
	renewed   bool   // it has not been read since that renewal
	holder    bool   // it has been through a renewal, its own or another's
	fetched   bool   // it has been served pages of the copy that it is in
	cut       []byte // the content of its copy, if a renewal has ended that
}

// SetWhole notes that the user reads a small content that is replaced as a whole. Others are never renewed.
func (u *User) SetWhole() { u.whole = true }

// SetStream notes that the user reads a stream. That never seeks to the end, so others can share a raised size.
func (u *User) SetStream() {
	if u.unsized && !u.writing {
		u.inode.sharable = true
	}
}

// Resumed notes that an earlier daemon has opened the file. It may have served pages of any version.
func (u *User) Resumed() Actions {
	u.mayCopy, u.shown, u.hasContent = u.readOnly, Stamp{Size: -1}, true
	return u.EndCopy()
}

// Opener returns the thread that has opened the file.
func (u *User) Opener() uint32 { return u.opener }

// A State is what a read needs to know of a [User].
type State struct {
	Told          Stamp
	Known, Raised bool
	MayBeEmpty    bool // and nobody else could keep the kernel from noticing that
	// Renewed says that a copy is to have the present version, whatever the descriptor has read or been shown before.
	Renewed bool
	Copier  uint32
}

// State has no effect.
func (u *User) State() State {
	k := u.inode
	return State{
		Told: k.told, Known: k.known, Raised: k.unsized > 0 && k.told.Size == 0,
		MayBeEmpty: !u.hasContent && len(k.users) == 1, Renewed: u.renewed, Copier: u.copier,
	}
}

// A Refusal says why a read of pages is not served.
type Refusal uint8

// The results of [User.Pages].
const (
	Served Refusal = iota
	NoCopy         // the user is in no copy, and read(2) may take the place of one
	Mixed          // the copy has begun with another version than read(2) would go on in
)

// Pages notes a read of pages from offset up to end, and returns the whole content that they are to have.
func (u *User) Pages(r Request, offset, end int64) ([]byte, Refusal) {
	k, c := u.inode, u.inode.copy
	k.size.hear(r)
	if c != nil && slices.Contains(c.refused, r.Thread) {
		if offset > 0 {
			return nil, Mixed
		}
		return nil, NoCopy
	}
	u.mayCopy, u.lastPager, u.activeAt = true, r.Thread, r.At
	switch {
	case c == nil || !slices.Contains(c.users, u):
		return nil, NoCopy
	case k.told.Size != c.stamp.Size: // it was written in place
		return nil, Mixed
	case offset > 0 && !bytes.HasPrefix(c.content, u.cut):
		return nil, Mixed
	}
	u.copier, u.closed, u.renewed, u.cut = r.Thread, false, false, nil
	u.fetched, c.readToEnd = true, c.readToEnd || end >= int64(len(c.content))
	return c.content, Served
}

// PagesAgain is [User.Pages] after [User.BeginCopy]. A copy that a renewal has ended must not go on with read(2).
func (u *User) PagesAgain(r Request, offset, end int64) ([]byte, Refusal) {
	content, refusal := u.Pages(r, offset, end)
	if refusal == NoCopy && offset > 0 && u.cut != nil {
		return nil, Mixed
	}
	return content, refusal
}

// A Version is a content that has been fetched for a copy.
type Version struct {
	Content []byte
	Before  Stamp // State.Told from before the fetch
	Public  bool  // all readers get the same content, and its stamp changes with it
}

// BeginCopy makes v the version of the inode's pages, or joins a copy of the same content. It does nothing if the
// kernel may have another size, or has been told of a change since v.Before.
func (u *User) BeginCopy(now time.Time, v Version) {
	k := u.inode
	if k.left != nil && k.left.public && k.left.stamp == v.Before { // the user may have read some of those pages
		v.Content = k.left.content
	}
	if other := k.copy; other != nil {
		if len(other.users) > 0 && slices.Equal(other.content, v.Content) {
			other.join(u)
		}
		return
	}
	k.expire(now)
	c := &pagedCopy{content: v.Content, stamp: v.Before, public: v.Public, users: slices.Clone(k.unused)}
	c.join(u)
	leaks := !v.Public && slices.ContainsFunc(c.users, func(other *User) bool { return other.uid != u.uid })
	// A size that is too large shrinks with the read that ends early. Should an invalidation keep it from that, zeros
	// would follow, but a holder asks for no more than the size that it has been shown.
	sized := k.size.certain || k.size.reached && u.holder
	if k.told == v.Before && sized && v.Before.Size == int64(len(v.Content)) && !leaks {
		k.copy = c
	}
}

// A Call is what the thread of a read of pages is seen to be doing.
type Call uint8

// The calls that [User.Maps] tells apart.
const (
	Copying Call = iota // or it cannot be seen
	Faulting
	OtherCall
)

// Maps tells whether a read of pages is for a mapping. Any call can fault, but a thread also goes on to other calls
// while the kernel reads ahead for its copy.
func (u *User) Maps(c Call) bool {
	u.splices = u.splices || c == Copying
	return c == Faulting || !u.splices
}

// Read notes a read(2).
func (u *User) Read(r Request) Actions {
	u.inode.size.hear(r)
	u.hasContent = true
	return u.EndCopy()
}

// Write notes a write, which makes the kernel's size at least end.
func (u *User) Write(r Request, end int64) Actions {
	k := u.inode
	u.wrote = true
	actions := u.EndCopy()
	if !u.unsized {
		k.tell(r, growsSize, Stamp{Size: max(k.told.Size, end), Perm: k.told.Perm})
	}
	return actions
}

// EndCopy notes that the user is doing something other than a copy, such as taking a lock.
func (u *User) EndCopy() Actions {
	k := u.inode
	if u.unread {
		u.unread = false
		k.unread--
	}
	k.unused = slices.DeleteFunc(k.unused, u.is)
	actions := k.leaveCopy(u.is)
	u.copier, u.renewed, u.cut = 0, false, nil
	return actions
}

// Flush notes a close(2). The release comes too late for the next open of the same program.
func (u *User) Flush(r Request) {
	u.inode.size.hear(r)
	u.closed = u.closed || u.copier == r.Thread
	if u.writing && u.wrote {
		u.writing = false
		u.inode.writers--
	}
}

// Release removes the user.
func (u *User) Release() Actions {
	k := u.inode
	u.copier = 0 // the release follows its last read
	actions := u.EndCopy()
	k.users = slices.DeleteFunc(k.users, u.is)
	if len(k.users) == 0 {
		k.left = nil
	}
	if u.writing {
		k.writers--
	}
	if u.unsized {
		k.unsized--
		k.sharable = k.sharable && k.unsized > 0
	}
	return actions
}

// expectCopy has the user take part in a copy that begins soon, whose pages it could read unseen.
func (u *User) expectCopy(now time.Time) {
	k := u.inode
	if u.unread {
		k.unused = slices.DeleteFunc(k.unused, u.is)
	} else {
		k.unread++
	}
	u.unread, u.expectedAt = true, now
	k.unused = append(k.unused, u)
}

func (u *User) is(other *User) bool { return u == other }

func (u *User) copiesIn(thread uint32) bool {
	return thread != 0 && u.copier == thread && !u.closed
}

package copies

import (
	"slices"
	"time"
)

const (
	// FirstReadWait is for how long a descriptor that has not been used is expected to begin a copy.
	FirstReadWait = 2 * time.Second
	// ReaderWait is for how long after its open a reader holds up a writer, which then gets another inode.
	ReaderWait = 50 * time.Millisecond
)

// A Stamp is what the kernel is told of a file.
type Stamp struct {
	Size, Modified int64
	Perm           Permission
}

// A Permission is the part of a [Stamp] by which the kernel checks callers.
type Permission struct{ Mode, UID, GID uint32 }

// A Request is one of the kernel, at the moment of an event.
type Request struct {
	Thread, UID uint32 // the thread is 0 if the daemon cannot see it
	Unique      uint64 // grows with each request that the kernel sends; 0 for an open that is resumed
	At          time.Time
}

// Actions are what the caller has to do to the kernel's inode, in the order of the fields.
type Actions struct {
	// DropPages takes the pages from the inode, and keeps the kernel from applying the answers that it waits for. A
	// pipe may still have the pages, and a smaller size would zero their end.
	DropPages bool
	// GrowTo, if not 0, is the size that the kernel is to have at least. It comes only with DropPages.
	GrowTo int64
	// EvictPages is DropPages for a copy that goes on. It comes alone, and no [Inode.Done] follows.
	EvictPages bool
}

// An Inode is the state of one node id in the kernel. The zero value is one of which the kernel has been told nothing.
type Inode struct {
	told      Stamp
	known     bool // this daemon has told the kernel something
	truncated bool // told.Size is that of O_TRUNC, and not of the value
	size      kernelSize

	users   []*User
	unread  int     // how many were opened for reading, however long ago, and have done nothing but copy
	unused  []*User // those of them that are expected to begin a copy, oldest first
	writers int
	copy    *pagedCopy
	left    *pagedCopy // the last one, if it has ended and left its pages to the users that remain

	unsized int  // how many users need the size raised
	raised  bool // the kernel has a large size in place of 0
	// sharable says that further readers may use the raised size. Lookups of one name that each give another inode
	// undo each other, so their work grows with the square of the number of threads.
	sharable   bool
	diverted   int // how many lookups the raised size has sent to another inode since divertedAt
	divertedAt time.Time
}

// A pagedCopy is the one version of a file that the inode's pages may have, while somebody may be copying it. It has no
// users from when its pages are to be dropped until [Inode.Done].
type pagedCopy struct {
	content  []byte
	stamp    Stamp
	public   bool // all readers get the same content, and its stamp changes with it
	outdated bool
	users    []*User
	// answered says that an answer is under way which the kernel must apply, and which drops the pages too.
	answered bool
	renews   bool // it has no content, and only keeps others out during the Actions of a renewal

	readToEnd bool     // the kernel has asked for its last page
	refused   []uint32 // the threads that have been shown another version, and for which it was not ended
}

// A Mode says what a file is opened for.
type Mode struct {
	Writes, Truncates bool
	// Unsized says that the size is to be raised if it is 0, for which the user must be alone.
	Unsized bool
	// MayRefuse says that the open can be repeated with another inode.
	MayRefuse bool
}

// Open adds a user. If m.MayRefuse, it returns nil for one that would disturb a copy, or whose own would be disturbed.
func (k *Inode) Open(r Request, m Mode) *User {
	k.expire(r.At)
	if r.Unique != 0 { // or the thread may be between a lookup and its GETATTR
		k.size.hear(r)
	}
	u := &User{
		inode: k, opener: r.Thread, uid: r.UID, openedAt: r.At, activeAt: r.At, shown: k.told,
		writing: m.Writes || m.Truncates, readOnly: !m.Writes && !m.Truncates, unsized: m.Unsized && k.told.Size == 0,
	}
	joins := k.copy != nil && k.copy.public && !k.copy.outdated && !u.writing
	conflicts := k.copy != nil && !joins ||
		k.unsized > 0 || u.unsized && (len(k.users) > 0 || k.size.beingEntered()) ||
		m.Truncates && k.unread > 0 && k.told.Size > 0 ||
		!u.writing && (k.writers > 0 || k.truncated || !k.size.certain || k.heldByAnother(r))
	shares := k.sharable && u.unsized && !m.Truncates
	if conflicts && m.MayRefuse && !shares {
		return nil
	}
	k.users, k.left = append(k.users, u), nil // the kernel drops the pages at each open
	if u.unsized {
		k.unsized++
	}
	if u.writing {
		k.writers++
	} else {
		u.expectCopy(r.At)
	}
	if joins {
		k.copy.users = append(k.copy.users, u)
	}
	if m.Truncates {
		k.tell(r, setsSize, Stamp{Perm: k.told.Perm})
		k.truncated = true
	}
	return u
}

// WriterWaits notes that a writer waits for readers before its open, so that later readers get another inode.
func (k *Inode) WriterWaits() { k.writers++ }

// WriterGoesOn ends what [Inode.WriterWaits] has begun.
func (k *Inode) WriterGoesOn() { k.writers-- }

// HoldsUp tells whether a writer should let readers finish that have just opened the inode, so that it can have it too.
// The writer of a watched file gets no other. within is how long ago such an open may have been.
func (k *Inode) HoldsUp(r Request, truncates bool, within time.Duration) bool {
	recent := func(u *User) bool {
		return (u.opener != r.Thread || u.closed) && r.At.Sub(u.openedAt) < within
	}
	copies := k.copy != nil && (len(k.copy.users) == 0 || slices.ContainsFunc(k.copy.users, recent))
	mayCopy := truncates && k.told.Size > 0 && slices.ContainsFunc(k.unused, recent)
	return copies || mayCopy
}

// Expected returns the users of a uid that are about to be read for the first time, or for the first since a renewal.
func (k *Inode) Expected(uid uint32) (users []*User) {
	for _, u := range k.unused {
		if u.uid == uid {
			users = append(users, u)
		}
	}
	return users
}

// ShareInstead counts a lookup that would need another inode, and tells whether it should get this one after all.
func (k *Inode) ShareInstead(now time.Time) bool {
	const maxDiverted = 256 // in a second
	if now.Sub(k.divertedAt) > time.Second {
		k.diverted, k.divertedAt = 0, now
	}
	k.diverted++
	k.sharable = k.sharable || k.unsized > 0 && k.diverted > maxDiverted
	return k.sharable
}

// MustRaise tells whether the kernel's size has to be raised now, which the caller then does.
func (k *Inode) MustRaise() bool {
	must := k.unsized > 0 && k.told.Size == 0 && !k.raised
	k.raised = k.raised || must
	return must
}

// Done reports the end of the Actions that an event has returned. performed is false if the caller has left them out.
func (k *Inode) Done(now time.Time, performed bool) {
	if k.copy.renews {
		k.size.pushed(performed)
	} else {
		k.size.dropped(now)
	}
	k.copy, k.left = nil, nil
}

func (k *Inode) expire(now time.Time) {
	for len(k.unused) > 0 && now.Sub(k.unused[0].expectedAt) > FirstReadWait {
		k.unused = k.unused[1:]
	}
}

// leaveCopy ends the copy with its last user. The pages are then dropped, unless a copier has left, whose reads ahead
// might still have some of them locked.
func (k *Inode) leaveCopy(leaves func(*User) bool) Actions {
	c, reading := k.copy, false
	if c == nil || len(c.users) == 0 {
		return Actions{}
	}
	c.users = slices.DeleteFunc(c.users, func(u *User) bool {
		left := leaves(u)
		u.fetched = u.fetched && !left
		reading = reading || left && u.copier != 0
		return left
	})
	if len(c.users) > 0 {
		return Actions{}
	}
	c.outdated = true
	if reading || c.answered {
		k.copy, k.left = nil, c
		return Actions{}
	}
	return Actions{DropPages: true}
}

package copies

import (
	"slices"
	"time"
)

// A renewal changes the pages and the size under all descriptors of an inode, and a copy reads cached pages unseen. So
// it cannot be made to fail, and the copy of another process has to be kept from the renewal:
//
//  1. A reader gets another inode if the usual one is being held for copies.
//  2. Where they share one all the same, a copy that is seen to be midway goes on, and the holder is refused.
//
// Rejected: sparing every copy until its descriptor is closed. One idle holder would keep all others from a new value.

// maxRefused bounds pagedCopy.refused.
const maxRefused = 4096

// A Sight is what the caller has seen of a thread of another process.
type Sight struct {
	Copying  bool    // it is in sendfile(2) or the like
	Offsets  []int64 // of its descriptors of the file
	Stranger bool    // it lives, and is in no ancestor of the process that asks
}

// Others returns the threads of which [Inode.Renew] needs a [Sight].
func (k *Inode) Others(p Process) (threads []uint32) {
	if !p.Heir && !k.UsedBy(p) {
		return nil
	}
	for _, u := range k.users {
		threads = append(threads, u.opener, u.lastPager)
	}
	slices.Sort(threads)
	return slices.DeleteFunc(slices.Compact(threads), func(t uint32) bool { return t == 0 || p.has(t) })
}

func (p Process) has(thread uint32) bool { return slices.Contains(p.Threads, thread) }

// heldByAnother tells whether a reader that opens the inode could later renew it under somebody else, or the reverse.
func (k *Inode) heldByAnother(r Request) bool {
	return slices.ContainsFunc(k.users, func(u *User) bool {
		return u.whole && u.opener != r.Thread && !u.closed && u.isHeld(r.At)
	})
}

// isHeld tells whether the user shows a sign of being held for copies.
func (u *User) isHeld(now time.Time) bool {
	return u.mayCopy || u.unread && now.Sub(u.openedAt) >= ReaderWait
}

// isMidway tells whether a process other than p is seen to be in the middle of the copy.
func (c *pagedCopy) isMidway(p Process) bool {
	other := func(thread uint32) bool { return thread != 0 && !p.has(thread) }
	inside := func(offset int64) bool { return offset > 0 && offset < int64(len(c.content)) }
	seen := func(thread uint32) bool {
		s := p.Sights[thread]
		return other(thread) && (s.Copying || slices.ContainsFunc(s.Offsets, inside))
	}
	return slices.ContainsFunc(c.users, func(u *User) bool {
		return seen(u.opener) || seen(u.lastPager) || u.fetched && other(u.copier) && !u.closed && !c.readToEnd
	})
}

// spareCopy takes the place of a renewal. The pages go, so that p has to ask for them and can be refused. It would
// otherwise send the old version with the new length.
func (k *Inode) spareCopy(q Question, p Process) Actions {
	c := k.copy
	c.refused = append(slices.DeleteFunc(c.refused, p.has), p.Threads...)
	c.refused = c.refused[max(0, len(c.refused)-maxRefused):]
	k.size.add(q.Request, hidden, k.size.size)
	return Actions{EvictPages: true}
}

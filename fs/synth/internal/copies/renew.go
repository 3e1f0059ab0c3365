package copies

import (
	"slices"
	"time"
)

// A server such as nginx keeps a descriptor open, calls stat(2) now and then, and passes the size to sendfile(2). That
// stat may be answered through another inode than the descriptor's, or be hidden from the kernel. So it renews the
// inodes of the process that asks: their pages are dropped, and the new size is pushed to the kernel.
//
// Rejected: a new inode number for each version. Only some servers would open the file again, and tools take it for
// another file.

// A Question is a stat(2) or fstat(2) whose thread is about to be shown a stamp of the file.
type Question struct {
	Request
	Stamp  Stamp
	ByName bool // see [Stat]; without it only the inode that has got the request may be renewed
}

// A Process has asked a [Question].
type Process struct {
	Threads []uint32
	// Heir says that it has a descriptor of the file, although none of its threads is known to have opened or copied
	// one. Any user that no stranger has opened may then be its own.
	Heir bool
	// Sights has the threads of [Inode.Others].
	Sights map[uint32]Sight
}

// Behind tells whether some user may need a renewal. Only then does the caller have to find out who has asked.
func (k *Inode) Behind(q Question) bool {
	return slices.ContainsFunc(k.users, func(u *User) bool { return u.needsRenewal(q) })
}

// UsedBy tells whether a thread of p has opened the inode, or asked for its pages.
func (k *Inode) UsedBy(p Process) bool {
	return slices.ContainsFunc(k.users, func(u *User) bool { return u.belongsTo(p) })
}

// Renew makes the descriptors of p serve the version with q.Stamp. If it returns wait, it has to be called again in a
// moment. It waits for the Actions of other events, and until the users of an older copy have been quiet for the pause.
// If another process is then still in the middle of that copy, p is refused its pages instead.
func (k *Inode) Renew(q Question, p Process, pause time.Duration) (_ Actions, wait bool) {
	var due []*User
	for _, u := range k.users {
		if !u.belongsTo(p) {
			continue
		}
		if !q.ByName && u.isNew(q.At) {
			return Actions{}, false // the fstat may be for that one, and another of the process be in a copy
		}
		if u.needsRenewal(q) {
			due = append(due, u)
		}
	}
	if len(due) == 0 {
		return Actions{}, false
	}

	s, c := k.stampFor(q), k.copy
	current := c != nil && len(c.users) > 0 && c.public && c.stamp == s && k.told == s
	if c != nil && !current {
		c.outdated = true
		busy := func(u *User) bool { return !u.usedBy(q.Thread) && q.At.Sub(u.activeAt) < pause }
		if len(c.users) == 0 || slices.ContainsFunc(c.users, busy) {
			return Actions{}, true
		}
		if c.isMidway(p) {
			return k.spareCopy(q, p), false
		}
		for _, u := range c.users {
			u.holder, u.cut, u.copier, u.fetched = true, c.content, 0, false
			k.unused = slices.DeleteFunc(k.unused, u.is)
		}
	}

	// Pages are refused while they are dropped, so a version is pushed once, however many holders ask for it.
	oldPages := k.left != nil && (k.left.stamp != s || !k.left.public)
	pushed := c == nil && k.told == s && k.size.reached && !oldPages
	// The answer itself is enough for a thread that has only used read(2) so far.
	answered := c == nil && k.told == s && k.size.willBeCertain()
	for _, u := range due {
		answered = answered && !u.mayCopy && u.opener == q.Thread
		u.shown, u.renewed, u.holder, u.cut = s, true, true, nil
		if u.mayCopy || u.unread {
			u.expectCopy(q.At)
		}
		if current {
			c.join(u)
		}
	}
	if current || pushed || answered {
		return Actions{}, false
	}

	growTo := k.size.push(q.Request, s.Size)
	k.told, k.known, k.raised, k.truncated = s, true, false, false
	k.copy = &pagedCopy{stamp: s, outdated: true, renews: true}
	return Actions{DropPages: true, GrowTo: growTo}, false
}

// stampFor is what the kernel has after a renewal, which cannot change its permissions.
func (k *Inode) stampFor(q Question) Stamp {
	return Stamp{Size: q.Stamp.Size, Modified: q.Stamp.Modified, Perm: k.told.Perm}
}

// needsRenewal leaves out the users that show no sign of being held for copies. Otherwise each lookup of a file that is
// often written, or that somebody has locked, would cost a look at its caller.
func (u *User) needsRenewal(q Question) bool {
	k, s := u.inode, u.inode.stampFor(q)
	if !u.whole || u.unsized && s.Size == 0 && k.told.Size == 0 {
		return false
	}
	held := u.isHeld(q.At)
	if q.ByName {
		held = held || u.usedBy(q.Thread)
	} else {
		held = held && !u.isNew(q.At)
	}
	// A content that is made for its reader can change without its stamp.
	oldPages := k.copy != nil && (k.copy.stamp != s || k.copy.renews || !k.copy.public && q.ByName)
	sized := k.size.certain || k.size.reached && u.holder
	return held && (u.shown != s || k.told != s || oldPages || !sized)
}

// isNew tells whether an fstat(2) is likely to be the one before the user's first read.
func (u *User) isNew(now time.Time) bool {
	return !u.mayCopy && !u.holder && now.Sub(u.openedAt) < FirstReadWait
}

func (u *User) belongsTo(p Process) bool {
	return p.Heir && !p.Sights[u.opener].Stranger || slices.ContainsFunc(p.Threads, u.usedBy)
}

func (u *User) usedBy(thread uint32) bool {
	return thread != 0 && (u.opener == thread || u.lastPager == thread)
}

package copies

import "slices"

// Look precedes [Inode.LookUp] and [Inode.SetAttr]. If the file has changed, the thread is done with its old content.
func (k *Inode) Look(r Request, s Stamp) Actions {
	if !k.disturbsCopy(s) {
		return Actions{}
	}
	return k.leaveCopy(func(u *User) bool { return u.copiesIn(r.Thread) })
}

// LookUp notes the answer to a lookup. It returns false if that would disturb a copy, and needs another inode.
func (k *Inode) LookUp(r Request, s Stamp) bool {
	if k.unsized > 0 || k.disturbsCopy(s) {
		return false
	}
	k.tell(r, mayBeUnused, s)
	return true
}

// LookUpAnyway notes the answer to a lookup that must have this inode, or returns true if it has to be hidden.
func (k *Inode) LookUpAnyway(r Request, s Stamp) (hide bool) {
	return k.answer(r, mayBeUnused, s, false)
}

// SetAttr notes the answer to a SETATTR, which the kernel applies in any case.
func (k *Inode) SetAttr(r Request, s Stamp) { k.tell(r, setsSize, s) }

// A Stat is a GETATTR or a STATX, from [Inode.BeginStat] until [Inode.EndStat].
type Stat struct {
	// ByName says that the thread has just looked the inode up. Otherwise it has a descriptor.
	ByName bool

	stamp   Stamp
	seeks   bool
	awaited *pagedCopy
	left    []*User // that have left awaited without having read it
}

// BeginStat notes that a thread is about to be shown s. The descriptors through which it asks are done with another
// version. seeks says that the request is for SEEK_END.
func (k *Inode) BeginStat(r Request, s Stamp, seeks bool) (Stat, Actions) {
	st := Stat{ByName: k.size.hear(r), stamp: s, seeks: seeks}
	if !k.disturbsCopy(s) {
		return st, Actions{}
	}
	c := k.copy
	c.answered = c.answered || seeks
	actions := k.leaveCopy(func(u *User) bool {
		own := u.copiesIn(r.Thread) || !st.ByName && (len(k.users) == 1 || u.copier == 0 && u.opener == r.Thread)
		if own && u.copier == 0 {
			st.left = append(st.left, u)
		}
		return own
	})
	if len(st.left) > 0 || seeks && s.Size != k.told.Size {
		st.awaited = c
	}
	return st, actions
}

// Delays tells whether the answer should wait a moment for the end of a copy, so that the new size can be applied.
func (k *Inode) Delays(st Stat) bool { return st.awaited != nil && k.copy == st.awaited }

// A Verdict says what the kernel is to do with an answer. The thread that has asked sees it in any case.
type Verdict uint8

// The verdicts of [Inode.EndStat].
const (
	MayApply  Verdict = iota
	MustApply         // it is for SEEK_END, or has new permissions
	Hide              // the caller keeps the kernel from applying it
)

// EndStat notes the answer. If the copy goes on, the users that have left join it again, as they will find its pages.
func (k *Inode) EndStat(r Request, st Stat) Verdict {
	for _, u := range st.left {
		if k.Delays(st) && len(k.copy.users) > 0 && slices.Contains(k.unused, u) {
			k.copy.join(u)
		}
	}
	must := st.seeks || k.known && st.stamp.Perm != k.told.Perm
	hide := k.answer(r, setsSize, st.stamp, st.seeks)
	switch {
	case hide:
		return Hide
	case must:
		return MustApply
	}
	return MayApply
}

func (k *Inode) answer(r Request, kind answerKind, s Stamp, seeks bool) (hide bool) {
	needed := k.disturbsCopy(s) || k.unsized > 0 && s.Size == 0
	if needed && !seeks && (s.Perm == k.told.Perm || !k.known) {
		k.size.hide(r, kind)
		return true
	}
	k.tell(r, kind, s)
	return false
}

// disturbsCopy tells whether the file has changed under a copy, which then admits no further open.
func (k *Inode) disturbsCopy(s Stamp) bool {
	if k.copy == nil || s == k.copy.stamp {
		return false
	}
	k.copy.outdated = true
	return true
}

// tell notes attributes that the kernel is about to get, in the answer to r.
func (k *Inode) tell(r Request, kind answerKind, s Stamp) {
	k.size.tell(r, kind, s.Size)
	k.told, k.known, k.raised, k.truncated = s, true, false, false
	k.disturbsCopy(s)
}

func (c *pagedCopy) join(u *User) {
	if !slices.Contains(c.users, u) {
		c.users = append(c.users, u)
	}
}

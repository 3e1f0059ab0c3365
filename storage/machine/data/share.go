package data

import (
	"cmp"
	"slices"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
)

// A Share is a group's part of the files. The zero Share is that of a group which is the only one, and has them all.
type Share struct{ *command.DataShare }

// LoadShare reads it.
func LoadShare(rd storage.Reader) Share {
	b, ok := rd.Get(shareKey())
	if !ok {
		return Share{}
	}
	s := Share{&command.DataShare{}}
	decode("share", b, s.DataShare)
	return s
}

// Spread tells whether there may be other groups.
func (s Share) Spread() bool { return s.DataShare != nil }

// Has tells whether the rows of a slot that count are this group's. It may have others: of a slot that is coming, or has gone.
func (s Share) Has(slot uint16) bool { return !s.Spread() || s.place(slot).Group == s.Number }

// SlotOf returns the slot of an inode. For one of another group, that may be a slot which it has left.
func (s Share) SlotOf(ino file.Ino) uint16 { return s.splits().SlotOf(ino) }

// Owns tells whether the group has the slot of an inode.
func (s Share) Owns(ino file.Ino) bool { return s.Has(s.SlotOf(ino)) }

func (s Share) splits() file.Splits { return s.GetSplits() }

// Knows tells whether the group knows of a slot.
func (s Share) Knows(slot uint32) bool {
	return slot < file.MaxSlots && s.splits().Knows(uint16(slot))
}

// Serves tells whether the group has a slot, and is not about to let it go.
func (s Share) Serves(slot uint16) bool {
	return s.Has(slot) && !(s.frozen() && s.Leaving.Slot == uint32(slot))
}

// Lent tells whether another group may have changed an inode, of which this one has not heard yet.
func (s Share) Lent(ino file.Ino) bool {
	return slices.ContainsFunc(s.GetLoans(), func(l *command.DataLoan) bool { return slices.Contains(l.Inos, uint64(ino)) })
}

// Free tells whether an inode may be read and changed here.
func (s Share) Free(ino file.Ino) bool { return s.Serves(s.SlotOf(ino)) && !s.Lent(ino) }

// NotFree is the refusal of an inode that is not. Whoever gets it looks where the slot is, and asks again.
func NotFree(ino file.Ino) error {
	return dc.Errorf(dc.WrongEpoch, "", ino.String(), "another group has it, or is changing it")
}

func (s Share) frozen() bool { return s.GetLeaving().GetStep() == command.DataLeave_STEP_FREEZE }

func (s Share) findPlace(slot uint16) (int, bool) {
	return slices.BinarySearchFunc(s.Places, uint32(slot), func(p *command.DataPlace, slot uint32) int { return cmp.Compare(p.Slot, slot) })
}

// place gives the last that the group has heard of where a slot is.
func (s Share) place(slot uint16) *command.DataPlace {
	if i, ok := s.findPlace(slot); ok {
		return s.Places[i]
	}
	return &command.DataPlace{Slot: uint32(slot), Group: uint32(file.FirstGroup(slot))}
}

func (s Share) setPlace(p *command.DataPlace) {
	if i, ok := s.findPlace(uint16(p.Slot)); ok {
		s.Places[i] = p
	} else {
		s.Places = slices.Insert(s.Places, i, p)
	}
}

func (o *operation) putShare() { o.tx.Set(shareKey(), encode(o.share.DataShare)) }

// ownRows hides from Get the rows of slots that the group has not.
type ownRows struct {
	storage.Reader
	share Share
}

func (r ownRows) Get(k []byte) ([]byte, bool) {
	if ino, ok := ownerOf(k); ok && !r.share.Owns(ino) {
		return nil, false
	}
	return r.Reader.Get(k)
}

// spread makes the group one of several. Its number is for ever, and the number of groups only grows: blocks are kept for as many as data/0 knows of.
func (o *operation) spread(c *command.DataSpread) (*command.DataResult, error) {
	const op = "data spread"
	switch {
	case c.Number >= file.MaxGroups || c.Groups > file.MaxGroups:
		return nil, dc.Errorf(dc.Invalid, op, "", "there can be %d groups (MaxGroups)", file.MaxGroups)
	case c.Groups > 0 && !slices.Contains([]string{file.SpreadTop, file.SpreadAll, file.SpreadNone}, c.Dirs):
		return nil, dc.Errorf(dc.Invalid, op, c.Dirs, "the directories to spread are %s, %s or %s", file.SpreadTop, file.SpreadAll, file.SpreadNone)
	case o.share.Spread() && o.share.Number != c.Number, !o.share.Spread() && c.Number != 0 && len(lastOfSlots(o.tx)) > 0:
		return nil, dc.Errorf(dc.Invalid, op, "", "this is data/%d, not data/%d", o.share.GetNumber(), c.Number)
	case c.Planned && c.Number == 0 && c.Groups > o.share.GetGroups() && (PlannerOff(o.tx) || o.share.GetDirs() == file.SpreadNone):
		return nil, dc.Errorf(dc.Conflict, op, "", "meanwhile the planner was turned off, or no directories are to be spread")
	case c.Groups > o.share.GetGroups() && c.SnapshotRevision != LoadCatalog(o.tx).Revision:
		return nil, dc.Errorf(dc.Again, op, "", "meanwhile a snapshot was taken or dropped")
	case !o.share.Spread():
		o.share = Share{&command.DataShare{Number: c.Number}}
	}
	if c.Groups > 0 && (!c.Planned || o.share.Dirs == "") {
		o.share.Dirs = c.Dirs
	}
	o.share.Groups = max(o.share.Groups, c.Groups)
	o.putShare()
	return &command.DataResult{}, nil
}

// among runs c in a group that is one of several, or has delegated inodes.
func (o *operation) among(c *command.DataCommand) (*command.DataResult, error) {
	if clone := c.GetClone(); clone != nil && len(o.share.splits()) > 0 { // the caller may not know of a split
		if to := file.Ino(clone.To); o.share.Owns(to) && !o.share.Owns(file.Ino(clone.From)) {
			return nil, keptApart(to)
		}
	}
	for _, ino := range anchors(c) {
		if !o.share.Free(file.Ino(ino)) {
			return nil, NotFree(file.Ino(ino))
		}
	}
	if ino := o.delegatedAnchor(c); ino != 0 {
		return nil, NotFree(ino)
	}
	if l := o.share.GetLeaving(); l.GetStep() == command.DataLeave_STEP_BEGIN || o.share.frozen() {
		w := &witness{Tx: o.tx, share: o.share, slot: uint16(l.Slot), blocks: c.GetRelocate() != nil}
		o.tx = w
		defer w.tell()
	}
	if explores(c) || len(c.Loans) > 0 {
		return o.decide(c)
	}
	return o.whole(c)
}

// Borrows tells the commands that can change inodes of other groups.
func Borrows(c *command.DataCommand) bool {
	switch c.Op.(type) {
	case *command.DataCommand_Make, *command.DataCommand_Link, *command.DataCommand_Unlink, *command.DataCommand_Rename, *command.DataCommand_Prune:
		return true
	case *command.DataCommand_Relayout:
		return true
	}
	return c.GetExpire() != nil || c.GetCloneTree() != nil
}

// anchors gives the inodes that c must find in the group itself.
func anchors(c *command.DataCommand) []uint64 {
	switch op := c.Op.(type) {
	case *command.DataCommand_Make:
		return []uint64{op.Make.Parent}
	case *command.DataCommand_SetAttr:
		return []uint64{op.SetAttr.Ino}
	case *command.DataCommand_Configure:
		return []uint64{op.Configure.Ino}
	case *command.DataCommand_Expire:
		return []uint64{op.Expire.Trash}
	case *command.DataCommand_Pin:
		return []uint64{op.Pin.Ino}
	case *command.DataCommand_Relayout:
		return []uint64{op.Relayout.Ino}
	case *command.DataCommand_Commit:
		return []uint64{op.Commit.Ino}
	case *command.DataCommand_Disk:
		return []uint64{op.Disk.Ino}
	case *command.DataCommand_Append:
		return []uint64{op.Append.Ino}
	case *command.DataCommand_Compact:
		return []uint64{op.Compact.Ino}
	case *command.DataCommand_SetXattr:
		return []uint64{op.SetXattr.Ino}
	case *command.DataCommand_RemoveXattr:
		return []uint64{op.RemoveXattr.Ino}
	case *command.DataCommand_Clone:
		return []uint64{op.Clone.To, op.Clone.From}
	case *command.DataCommand_CloneTree:
		return cloneAnchors(op.CloneTree)
	case *command.DataCommand_Prune:
		return []uint64{op.Prune.Top}
	}
	return nil
}

// A SlotUse is how many inodes a slot has; with More, at least.
type SlotUse struct {
	Slot   uint16
	Inodes int
	More   bool
}

// SlotUses counts the inodes of the group's slots that have some, in their order, up to most of each.
func SlotUses(rd storage.Reader, most int) (all []SlotUse) {
	share := LoadShare(rd)
	for _, slot := range ownSlots(rd, share) {
		count := 0
		for _, r := range share.splits().Ranges(slot) {
			if count <= most {
				n, _ := countRange(rd, r, most+1-count)
				count += n
			}
		}
		if count > 0 {
			all = append(all, SlotUse{Slot: slot, Inodes: min(count, most), More: count > most})
		}
	}
	return all
}

// CountInodes counts up to most inodes that were allocated in a slot, from a number on, and tells where to go on.
func CountInodes(rd storage.Reader, from file.Ino, most int) (n int, next file.Ino) {
	return countRange(rd, file.InoRange{From: from, To: file.Splits{}.Ranges(from.Slot())[0].To}, most)
}

func countRange(rd storage.Reader, r file.InoRange, most int) (n int, next file.Ino) {
	span := rangeSpan(kindInode, r)
	span.KeysOnly = true
	for k := range rd.Scan(span) {
		if n, next = n+1, inoIn(k)+1; n == most {
			break
		}
	}
	return n, next
}

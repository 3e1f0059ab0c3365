package dc

import (
	"fmt"
	"slices"
)

// A Perm is the owner, the group and the mode of a file or directory.
type Perm struct{ UID, GID, Mode uint32 }

// A Right is a set of the three permission bits of one class of a mode.
type Right uint32

// The rights.
const (
	MaySearch Right = 1
	MayWrite  Right = 2
	MayRead   Right = 4
)

const (
	modeBits   = 0o7777
	modeSticky = 0o1000
	modeSetID  = 0o6000
)

// String describes f for an error message.
func (f Perm) String() string { return fmt.Sprintf("mode %04o, uid %d, gid %d", f.Mode, f.UID, f.GID) }

// Implied returns the permissions of a directory below f that nobody made, and that exists only by what is in it. It has
// f's owner and group, whoever may write f may write it, and whoever gets through f may list it.
func (f Perm) Implied() Perm {
	f.Mode |= 0o555
	return f
}

// InGroup reports whether gid is p's primary group or one of its supplementary groups.
func (p Principal) InGroup(gid uint32) bool { return p.GID == gid || slices.Contains(p.Groups, gid) }

// Owns reports whether p is root or the owner of f.
func (p Principal) Owns(f Perm) bool { return p.UID == 0 || p.UID == f.UID }

// May reports whether f gives p all the rights in want. As in POSIX exactly one class counts: the owner's bits for the
// owner, else the group's for a member, else those for others. Root may do everything.
func (p Principal) May(f Perm, want Right) bool {
	switch {
	case p.UID == 0:
		return true
	case p.UID == f.UID:
		return Right(f.Mode>>6)&want == want
	case p.InGroup(f.GID):
		return Right(f.Mode>>3)&want == want
	}
	return Right(f.Mode)&want == want
}

// MayRemove reports whether p may remove or replace entry in dir: it needs to write and search dir, and in a sticky
// directory to own one of the two.
func (p Principal) MayRemove(dir, entry Perm) bool {
	return p.May(dir, MayWrite|MaySearch) && (dir.Mode&modeSticky == 0 || p.Owns(dir) || p.Owns(entry))
}

// CheckRemove is [Principal.MayRemove] with an error that names the cause. path is the entry's.
func (p Principal) CheckRemove(op, path string, dir, entry Perm) error {
	switch {
	case p.MayRemove(dir, entry):
		return nil
	case p.May(dir, MayWrite|MaySearch):
		return Errorf(Denied, op, path, "uid %d may not remove it: it belongs to uid %d and its directory is sticky",
			p.UID, entry.UID)
	}
	return Errorf(Denied, op, path, "uid %d may not write its directory (%s)", p.UID, dir)
}

// CheckReplace checks that p may put something at a path in dir, in the place of entry unless that is nil.
func (p Principal) CheckReplace(op, path string, dir Perm, entry *Perm) error {
	if entry != nil {
		return p.CheckRemove(op, path, dir, *entry)
	}
	if !p.May(dir, MayWrite|MaySearch) {
		return Errorf(Denied, op, path, "uid %d may not write its directory (%s)", p.UID, dir)
	}
	return nil
}

// Refuse returns the error for a file at path that does not give p all the rights in want. It names one that p lacks.
func (p Principal) Refuse(op, path string, f Perm, want Right) error {
	verb := "write"
	if want&MaySearch != 0 && !p.May(f, MaySearch) {
		verb = "search"
	} else if want&MayRead != 0 && !p.May(f, MayRead) {
		verb = "read"
	}
	return Errorf(Denied, op, path, "uid %d may not %s it (%s)", p.UID, verb, f)
}

// ChangePerm returns f as chmod(2) and chown(2) by p would leave it; nil arguments change nothing. The owner may change
// the mode, and the group to one of its own. Only root may change the owner. The error is of kind NotOwner.
func (p Principal) ChangePerm(f Perm, mode, uid, gid *uint32) (Perm, error) {
	switch {
	case mode == nil && uid == nil && gid == nil:
	case !p.Owns(f):
		return f, Errorf(NotOwner, "", "", "only its owner (uid %d) and root may change its mode or group", f.UID)
	case p.UID != 0 && uid != nil && *uid != f.UID:
		return f, Errorf(NotOwner, "", "", "only root may change the owner")
	case p.UID != 0 && gid != nil && *gid != f.GID && !p.InGroup(*gid):
		return f, Errorf(NotOwner, "", "", "uid %d is not a member of group %d", p.UID, *gid)
	}
	if mode != nil {
		f.Mode = *mode & modeBits
	}
	if uid != nil {
		f.UID = *uid
	}
	if gid != nil {
		f.GID = *gid
	}
	return f, nil
}

// onlyDropsSetID reports whether a chmod to mode changes nothing of f but to clear set-id bits. The kernel makes such a
// call in the name of whoever writes the file.
func (f Perm) onlyDropsSetID(mode uint32) bool {
	return mode&^f.Mode == 0 && f.Mode&^mode&^modeSetID == 0
}

// A Changer is a caller whose changes of rows and lock files are checked against the modes as they are applied.
type Changer struct {
	UID, GID uint32
	Groups   []uint32
	// Resolved says that a trusted kernel has followed the path. It may have begun at a descriptor or a working
	// directory below one that is closed, so only the last directory is checked.
	Resolved bool
	// Opened says that the change may come through a descriptor. As in NFS an owner may then write whatever the mode,
	// so that a file which was made with mode 0444 can be filled.
	Opened bool
}

// Changer returns whom the changes of p are checked for. It returns false for root, and for calls on which a trusted
// kernel has the last word.
func (p Principal) Changer() (Changer, bool) {
	if p.UID == 0 || !p.ByPath && !p.NeedsModes() {
		return Changer{}, false
	}
	if len(p.KernelGroups) > 0 && !p.NeedsModes() {
		return Changer{UID: p.UID, GID: p.KernelGroups[0], Groups: p.KernelGroups[1:], Resolved: true}, true
	}
	return Changer{UID: p.UID, GID: p.GID, Groups: p.Groups, Opened: !p.ByPath}, true
}

// CheckSetAttr checks a change of the mode, owner, group or times of f; nil arguments change nothing. Setting a time
// takes the right to write, or ownership.
func (c Changer) CheckSetAttr(op, path string, f Perm, mode, uid, gid *uint32) error {
	who := c.Principal()
	if mode != nil && uid == nil && gid == nil && f.onlyDropsSetID(*mode) && c.Resolved {
		return nil // the writer's descriptor may be older than the mode
	}
	if _, err := who.ChangePerm(f, mode, uid, gid); err != nil {
		return Wrap(err, op, path)
	}
	if who.Owns(f) || who.May(f, MayWrite) {
		return nil
	}
	return who.Refuse(op, path, f, MayWrite)
}

// Principal returns the ids of c.
func (c Changer) Principal() Principal { return Principal{UID: c.UID, GID: c.GID, Groups: c.Groups} }

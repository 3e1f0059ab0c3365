package fs

import (
	"strings"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
)

// rangeIDs translates for an image whose users have a range of the host's ids, and who all act as one user of /dc.
// Only that user's files get an owner in the range, so the capabilities of the image's root hold for no others.
type rangeIDs struct{ *synth.Guest }

// owns takes an owner that the data tree may have translated already.
func (r rangeIDs) owns(uid uint32) bool { return uid == r.UID || r.InRange(uid) }

// hostGroup translates a group that the task has in /dc.
func (r rangeIDs) hostGroup(gid uint32) uint32 {
	if gid == r.GID || gid >= dc.LastImageID {
		return r.StartGID
	}
	return r.RootID + gid
}

func (r rangeIDs) show(caller fuse.Owner, node uint64, a *fuse.Attr) {
	own, member := r.owns(a.Uid), r.InGroup(a.Gid)
	switch {
	case a.Uid != r.UID:
	case isSynthetic(node) && r.InRange(caller.Uid):
		// Such a file records no user of the image. The kernel asks again before it refuses another caller.
		a.Uid = caller.Uid
	default:
		a.Uid = r.StartUID
	}
	if node == synth.RootID { // its group has no rights, so it must not become one of the image's
		return
	}
	switch {
	case r.InRange(a.Gid):
	case member:
		a.Gid = r.hostGroup(a.Gid)
	case own:
		a.Gid = r.StartGID
	}
	if !own && member { // a user of the image who drops the group must gain nothing by that
		a.Mode &^= 0o7 &^ (a.Mode >> 3)
	}
}

// take leaves the files of /dc/data to that tree, which records the users of the image.
func (r rangeIDs) take(node uint64, o *fuse.Owner) {
	if isSynthetic(node) {
		o.Uid, o.Gid = r.UID, r.realID(o.Gid, r.StartGID, r.GID)
	}
}

// realID translates a uid or gid of the range to the id of /dc with the same number, but start to own.
func (r rangeIDs) realID(id, start, own uint32) uint32 {
	switch {
	case id == start:
		return own
	case r.InRange(id):
		return id - r.RootID
	}
	return id
}

func (r rangeIDs) takeACL(list acl) {
	for e := range list.entries() {
		switch e.tag() {
		case aclUser:
			e.setID(r.realID(e.id(), r.StartUID, r.UID))
		case aclGroup:
			e.setID(r.realID(e.id(), r.StartGID, r.GID))
		}
	}
}

func (r rangeIDs) showACL(name string, list acl, stat func() (fuse.Owner, fuse.Status)) fuse.Status {
	file, st := stat()
	if st != fuse.OK {
		return st
	}
	own := r.owns(file.Uid)
	if !own && strings.HasSuffix(name, "access") {
		r.narrow(list, file.Gid)
	}
	for e := range list.entries() {
		switch tag, id := e.tag(), e.id(); {
		case tag == aclUser && id == r.UID:
			e.setID(r.StartUID)
		case tag == aclGroup && r.InGroup(id):
			e.setID(r.hostGroup(id))
		case (tag == aclUser || tag == aclGroup) && own && id < dc.LastImageID:
			e.setID(r.RootID + id)
		}
	}
	return fuse.OK
}

// narrow limits what the list of another user's file grants to any user of the image to what it grants to the task.
func (r rangeIDs) narrow(list acl, fileGroup uint32) {
	isOurGroup := func(e aclEntry) bool {
		return e.tag() == aclGroup && r.InGroup(e.id()) || e.tag() == aclFileGroup && r.InGroup(fileGroup)
	}
	var rights uint16
	named, matched := false, false
	for e := range list.entries() { // users come before groups, and those before the mask
		switch {
		case e.tag() == aclUser && e.id() == r.UID:
			rights, named, matched = e.rights(), true, true
		case isOurGroup(e) && !named:
			rights, matched = rights|e.rights(), true
		case e.tag() == aclMask:
			rights &= e.rights()
		}
	}
	for e := range list.entries() {
		if matched && (e.tag() == aclOther || isOurGroup(e)) {
			e.setRights(e.rights() & rights)
		}
	}
}

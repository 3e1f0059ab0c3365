package fuseattr

import (
	"slices"
	"strconv"

	"github.com/hanwen/go-fuse/v2/fuse"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
)

// This file converts between a file.ImageOwner and the host's ids of a task that has a range of them
// (docs/design/containment.md#the-users-of-an-image).

// ParseRecordedID takes an empty text for the user or group that a task starts as.
func ParseRecordedID(text string) (uint32, bool) {
	if text == "" {
		return 0, true
	}
	id, err := strconv.ParseUint(text, 10, 32)
	return uint32(min(id, dc.LastImageID)) + 1, err == nil
}

// showImageOwner gives a file of the task's own user the ids that are recorded for it.
func showImageOwner(g *synth.Guest, out *fuse.Attr, a *file.Attr) {
	if !g.HasRange() || a.UID != g.UID {
		return
	}
	if a.Image.UID != 0 {
		out.Uid = g.RootID + uint32(uint16(a.Image.UID-1))
	}
	if a.Image.GID != 0 {
		out.Gid = g.RootID + uint32(uint16(a.Image.GID-1))
	}
}

// ImageOwnerOf returns what to record of the caller who makes a file.
func ImageOwnerOf(g *synth.Guest, caller fuse.Owner) file.ImageOwner {
	if !g.HasRange() {
		return file.ImageOwner{}
	}
	return file.ImageOwner{UID: recordedID(g, caller.Uid, g.StartUID), GID: recordedID(g, caller.Gid, g.StartGID)}
}

func recordedID(g *synth.Guest, id, start uint32) uint32 {
	if !g.InRange(id) || id == start && !g.RecordsStartUser {
		return 0
	}
	return id - g.RootID + 1
}

// chownInImage turns a chown to users of the image into a change of what is recorded. The real owner never changes. The
// real group does if a task without volumes gives a file of its first user to one of the groups that it has in /dc.
func chownInImage(g *synth.Guest, set file.SetAttr) file.SetAttr {
	if set.UID != nil && g.InRange(*set.UID) {
		set.UID, set.ImageUID = nil, new(recordedID(g, *set.UID, g.StartUID))
	}
	if set.GID == nil || !g.InRange(*set.GID) {
		return set
	}
	host := *set.GID
	set.GID, set.ImageGID = nil, new(recordedID(g, host, g.StartGID))
	switch inner := host - g.RootID; {
	case g.RecordsStartUser || set.ImageUID != nil && *set.ImageUID != 0:
	case host == g.StartGID:
		set.GID = new(g.GID)
	case slices.Contains(g.Groups, inner):
		set.GID, set.ImageGID = &inner, new(uint32(0))
	}
	return set
}

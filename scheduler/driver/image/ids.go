package image

import (
	"cmp"

	"missingos/srv/dc"
)

// hostID translates the uid or gid of a file for a user namespace whose root is rootID. If that begins a range, all ids
// move into it. One that is there already stays, so that a file can be translated twice.
func hostID(id, rootID uint32) int {
	switch {
	case !dc.IsImageID(rootID):
		return int(cmp.Or(id, rootID))
	case dc.InImageRange(rootID, id):
		return int(id)
	}
	return int(dc.ImageHostID(rootID, id))
}

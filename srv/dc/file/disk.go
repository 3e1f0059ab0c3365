package file

import (
	"strconv"

	"missingos/srv/dc"
)

// DiskImage is the name of a disk's image in the source directory of its volume.
const DiskImage = "disk.img"

// Disk is the mark of a file that holds the filesystem of a disk. No user can set it, and only the holder can change
// the bytes of a file that has it (docs/design/disk-images.md). It needs the format of 0.14.
type Disk struct {
	Image     bool      // the file has the mark
	New       bool      // its filesystem has yet to be made
	Untrusted bool      // a worker has held it since an administrator last trusted it
	Node      dc.NodeID // the holder, which may have unmounted it; 0 if there is none
	Token     uint64    // grows with each change of the holder
}

// DiskFence is the condition under which the holder of an image commits to it. Users cannot name it, because
// [dc.ParseFence] returns no lock that begins with a slash.
func DiskFence(ino Ino, token uint64) dc.Fence {
	return dc.Fence{Lock: "/disk/" + strconv.FormatUint(uint64(ino), 10), Token: token}
}

// DiskToken returns the token of f if that is a [DiskFence] of ino, and otherwise 0.
func DiskToken(f dc.Fence, ino Ino) uint64 {
	if f.IsZero() || f != DiskFence(ino, f.Token) {
		return 0
	}
	return f.Token
}

// RefuseDiskWrite returns the error for a change of an image's bytes that does not come from its holder.
func RefuseDiskWrite(op string, ino Ino) error {
	return dc.Errorf(dc.NotOwner, op, ino.String(),
		"it is the image of a disk, which only the node that has mounted it can change; use `dcctl volume shell`")
}

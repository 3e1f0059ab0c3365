package image

import (
	"archive/tar"
	"cmp"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	xattrPrefix    = "SCHILY.xattr." // of the records of a tar header
	capabilityName = "security.capability"
)

// setAttributes gives a new file what the image specification requires (layer.md, "File Attributes"). A program keeps
// its set-id bits and capabilities only in a range of ids, where they give no power over the host.
func (u *unpacker) setAttributes(to string, h *tar.Header) error {
	root := os.Geteuid() == 0
	if root { // first, since it clears the set-id bits and the capabilities
		if err := os.Lchown(to, hostID(uint32(h.Uid), u.rootID), hostID(uint32(h.Gid), u.rootID)); err != nil {
			return err
		}
	}
	if h.Typeflag != tar.TypeSymlink {
		inRange, kept := root && dc.IsImageID(u.rootID), fs.ModePerm|fs.ModeSticky
		if inRange || h.Typeflag == tar.TypeDir {
			kept |= fs.ModeSetuid | fs.ModeSetgid
		}
		if err := cmp.Or(u.setXattrs(to, h, inRange), os.Chmod(to, h.FileInfo().Mode()&kept)); err != nil {
			return err
		}
	}
	modified, err := unix.TimeToTimespec(h.ModTime)
	return cmp.Or(err, setTimes(to, modified))
}

func setTimes(name string, t unix.Timespec) error {
	return unix.UtimesNanoAt(unix.AT_FDCWD, name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
}

// keepTimes returns a function that undoes what new entries do to the times of a directory.
func keepTimes(dir string) (restore func()) {
	var st unix.Stat_t
	if unix.Lstat(dir, &st) != nil {
		return func() {}
	}
	return func() { _ = setTimes(dir, st.Mtim) } // it fails only if the entry has
}

// setXattrs leaves out the attributes that steer the overlay or a security module, and those that the node's
// filesystem cannot store.
func (u *unpacker) setXattrs(to string, h *tar.Header, inRange bool) error {
	for record, text := range h.PAXRecords {
		name, isXattr := strings.CutPrefix(record, xattrPrefix)
		value := []byte(text)
		switch {
		case !isXattr, h.Typeflag == tar.TypeFifo:
			continue
		case name == capabilityName && inRange:
			value = capabilitiesInRange(value, u.rootID)
		case !strings.HasPrefix(name, "user."), strings.HasPrefix(name, "user.overlay."):
			continue
		}
		u.left -= int64(len(value))
		switch err := unix.Lsetxattr(to, name, value, 0); err {
		case nil, unix.ENOTSUP, unix.ENOSPC, unix.E2BIG, unix.ERANGE, unix.EINVAL, unix.EPERM:
		default:
			return &fs.PathError{Op: "set " + name + " of", Path: h.Name, Err: err}
		}
	}
	return nil
}

// capabilitiesInRange converts a file's capabilities to version 3, which holds only in user namespaces with that root
// (capabilities(7), and struct vfs_ns_cap_data).
func capabilitiesInRange(value []byte, rootID uint32) []byte {
	const setsEnd, versionAt = 20, 3
	sets := make([]byte, setsEnd)
	copy(sets, value)
	sets[versionAt] = 3
	return binary.LittleEndian.AppendUint32(sets, rootID)
}

// withoutPipes is an unpacked archive. Opening a named pipe in it would block for ever.
type withoutPipes struct{ files fs.FS }

func (w withoutPipes) Open(name string) (fs.File, error) {
	if info, err := fs.Stat(w.files, name); err == nil && info.Mode().Type() == fs.ModeNamedPipe {
		return nil, &fs.PathError{Op: "open", Path: name, Err: errors.New("is a named pipe")}
	}
	return w.files.Open(name)
}

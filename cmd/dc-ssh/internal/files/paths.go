package files

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"

	"github.com/pkg/sftp"
	"golang.org/x/sys/unix"
)

// servePath answers the requests about paths that the library gets wrong, and returns nil for the others. The library
// ignores the mode of a new directory, lets rmdir remove a file and rename replace one, and resolves no links.
func servePath(r request) packet {
	switch {
	case r.kind == typeMkdir:
		return r.status(unix.Mkdir(r.path, r.mode(0o777)))
	case r.kind == typeRmdir:
		return r.status(unix.Rmdir(r.path))
	case r.kind == typeRemove:
		return r.status(unix.Unlink(r.path))
	case r.kind == typeRename:
		return r.status(renameNoReplace(r.path, r.newPath))
	case r.kind == typeRealpath:
		return r.name(realPath(r.path))
	case r.extension == extensionExpand:
		return r.name(expandPath(r.path))
	case r.extension == extensionLsetstat:
		return r.status(setLinkAttrs(r))
	}
	return nil
}

// setLinkAttrs follows no symbolic link at the end of the path. Linux keeps no mode for a link.
func setLinkAttrs(r request) error {
	if r.has.Size {
		return sftp.ErrSSHFxBadMessage
	}
	fd, err := unix.Open(r.path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err = unix.Fstat(fd, &st); err == nil && r.has.Permissions && st.Mode&unix.S_IFMT == unix.S_IFLNK {
		return unix.EOPNOTSUPP
	}
	if err == nil && r.has.UidGid {
		err = unix.Fchownat(fd, "", int(r.attrs.UID), int(r.attrs.GID), unix.AT_EMPTY_PATH)
	}
	if err == nil && r.has.Permissions { // fchmodat(2) takes AT_SYMLINK_NOFOLLOW only since Linux 6.6
		err = unix.Chmod((&file{fd: fd}).procPath(), r.mode(0))
	}
	if err == nil && r.has.Acmodtime {
		times := []unix.Timespec{{Sec: int64(r.attrs.Atime)}, {Sec: int64(r.attrs.Mtime)}}
		err = unix.UtimesNanoAt(unix.AT_FDCWD, r.path, times, unix.AT_SYMLINK_NOFOLLOW)
	}
	return err
}

func renameNoReplace(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	// The kernel has found the name free before a filesystem can refuse the flag.
	if errors.Is(err, unix.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return unix.Rename(from, to)
	}
	return err
}

func (r request) name(path string, err error) packet {
	if err != nil {
		return r.status(err)
	}
	const count, noAttrs = 1, 0
	return newPacket(typeName, r.id).uint32(count).string(path).string(path).uint32(noAttrs)
}

// realPath allows the last name to be missing, because `scp -r` asks for a directory that it is about to create.
func realPath(path string) (string, error) {
	if !filepath.IsAbs(path) {
		home, err := unix.Getwd()
		if err != nil {
			return "", err
		}
		path = home + "/" + path // Join would drop "link/.."
	}
	resolved, err := filepath.EvalSymlinks(path)
	if !errors.Is(err, unix.ENOENT) {
		return resolved, err
	}
	dir, name := filepath.Split(strings.TrimRight(path, "/"))
	dir, err = filepath.EvalSymlinks(dir)
	return filepath.Join(dir, name), err
}

// expandPath is realPath for a path that may begin with ~ or ~USER.
func expandPath(path string) (string, error) {
	first, rest, _ := strings.Cut(path, "/")
	name, tilde := strings.CutPrefix(first, "~")
	switch {
	case !tilde:
		return realPath(path)
	case name == "" || name == os.Getenv("USER"):
		return realPath("./" + rest)
	}
	colleague, err := user.Lookup(name) // the sandbox's passwd has the users whom this one may see
	if err != nil {
		return "", fmt.Errorf("%s: %w", first, err)
	}
	return realPath(colleague.HomeDir + "/" + rest)
}

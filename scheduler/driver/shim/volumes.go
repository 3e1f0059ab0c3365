package shim

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A Volume is a directory or a file that a sandbox has at a path of the spec's choice.
type Volume struct {
	Target        string
	InTree        string // its name in TreePath
	OnDisk        string `json:",omitempty"` // or else its path from the task's directory
	Disk          bool   `json:",omitempty"` // or else it comes from a mounter
	Dir, ReadOnly bool
	Seed          string `json:",omitempty"` // a directory of the image, without symbolic links, to copy if it is empty
	Private       bool   `json:",omitempty"` // no other user of /dc can reach it, so it can have any mode of Seed
	Scratch       bool   `json:",omitempty"` // it has no source but a directory that the shim makes
	Of            int    `json:",omitempty"` // in a Program: the index of its source in Brief.Volumes
}

const (
	volumesPath = "/run/dc/volumes"
	maxLinks    = 40
)

// provided are the paths that no volume may be at, in or above.
var provided = []string{TreePath, "/dev", "/proc", "/sys", "/run/dc", SecretsPath}

// IsProvided tells whether a path is in one of the sandbox's own mounts.
func IsProvided(p string) bool {
	return slices.ContainsFunc(provided, func(dir string) bool { return within(p, dir) })
}

// VolumePath is where the sandbox of an image has a volume, for the runtime to mount.
func VolumePath(i int) string { return volumesPath + "/" + strconv.Itoa(i) }

func within(p, dir string) bool { return strings.HasPrefix(p+"/", dir+"/") }

func overlap(a, b string) bool { return within(a, b) || within(b, a) }

// ResolveTargets returns the targets of volumes without symbolic links, for a task whose root directory is top.
func ResolveTargets(top string, volumes []Volume) (targets []string, _ error) {
	for _, v := range volumes {
		target, err := resolveTarget(top, v)
		taken := slices.Concat(provided, targets)
		if i := slices.IndexFunc(taken, func(p string) bool { return overlap(p, target) }); err == nil && i >= 0 {
			err = fmt.Errorf("symbolic links lead to %s, which overlaps %s", path.Join("/", target), taken[i])
		}
		if err != nil {
			return nil, fmt.Errorf("volume %s: %v", v.Target, err)
		}
		targets = append(targets, target)
	}
	return targets, nil
}

// resolveTarget returns "" for the root.
func resolveTarget(top string, v Volume) (at string, _ error) {
	rest := strings.Split(v.Target, "/")
	for links := 0; len(rest) > 0; {
		next := strings.TrimSuffix(path.Join("/", at, rest[0]), "/")
		if rest = rest[1:]; within(next, "/tmp") { // the task's own, which is empty
			at = next
			continue
		}
		info, err := os.Lstat(top + next)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return "", fmt.Errorf("%s: %v", next, errors.Unwrap(err))
		case info.Mode()&fs.ModeSymlink != 0:
			link, err := os.Readlink(top + next)
			if links++; err != nil || links > maxLinks {
				return "", fmt.Errorf("%s: %v", next, unix.ELOOP)
			}
			if rest, next = append(strings.Split(link, "/"), rest...), at; path.IsAbs(link) {
				next = ""
			}
		case len(rest) == 0 && info.IsDir() && !v.Dir:
			return "", fmt.Errorf("%s is a directory, but the source is a file", next)
		case len(rest) == 0 && !info.IsDir() && v.Dir:
			return "", fmt.Errorf("%s is a file, but the source is a directory", next)
		}
		at = next
	}
	return at, nil
}

// mountPoints makes a place for each volume while the root can still be changed, and returns their paths.
func (b *builder) mountPoints(s *shim) (points []string) {
	if s.Runtime != nil {
		for i := range s.Volumes {
			points = append(points, VolumePath(i))
		}
	} else if b.err == nil {
		points, b.err = ResolveTargets(root, s.Volumes)
	}
	for i, point := range points {
		if s.tempOf(point) == "" {
			b.do("make a mount point for", s.Volumes[i].Target, func() error { return makePoint(point, s.Volumes[i].Dir) })
		}
	}
	return points
}

// volumes mounts them, once the sandbox has its tree and its /tmp.
func (b *builder) volumes(s *shim, points []string) {
	for i, point := range points {
		v := s.Volumes[i]
		temp := s.tempOf(point)
		if temp != "" && temp != point && v.Target == s.Slurm.TreeAlias {
			b.do("link", v.Target, func() error { return s.linkTree(point) })
			continue
		}
		if temp != "" {
			b.do("make a mount point for", v.Target, func() error { return createPath(root+point, v.Dir) })
		}
		b.do("mount the volume", v.Target, func() error { return s.mountVolume(v, point) })
	}
}

// openVolume returns a mount that is attached nowhere.
func (s *shim) openVolume(v Volume) (int, error) {
	if v.Disk {
		return s.takeDisk(v)
	}
	const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_SYMLINK_NOFOLLOW
	return unix.OpenTree(unix.AT_FDCWD, cmp.Or(v.OnDisk, root+TreePath+"/"+v.InTree), flags)
}

func (s *shim) mountVolume(v Volume, point string) error {
	mount, err := s.openVolume(v)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	attr := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV}
	if v.ReadOnly {
		attr.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	return attachInRoot(mount, 0, attr, point)
}

// attachInRoot gives a detached mount its attributes, and puts it at a point of the new root. The flags are those of
// mount_setattr(2).
func attachInRoot(mount int, flags uint, attr *unix.MountAttr, point string) error {
	if err := unix.MountSetattr(mount, "", unix.AT_EMPTY_PATH|flags, attr); err != nil {
		return err
	}
	at, err := openInRoot(point, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(at)
	return unix.MoveMount(mount, "", at, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// openInRoot follows no symbolic link. A user of the host could put one there that leads out of the new root.
func openInRoot(p string, flags uint64) (int, error) {
	top, err := unix.Open(root, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	defer unix.Close(top)
	how := &unix.OpenHow{Flags: flags | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_SYMLINKS}
	return unix.Openat2(top, p, how)
}

// makePoint sees to it that a path exists, without changing the host. The kernel detaches a mount whose mount point the
// host removes or replaces, so an existing file gets a mount point of the sandbox's own too.
func makePoint(point string, isDir bool) error {
	if fd, err := openInRoot(point, unix.O_PATH|unix.O_DIRECTORY); err == nil {
		return unix.Close(fd)
	}
	dir := path.Dir(point)
	fd, err := openInRoot(dir, unix.O_DIRECTORY)
	for ; err == unix.ENOENT; fd, err = openInRoot(dir, unix.O_DIRECTORY) {
		dir = path.Dir(dir)
	}
	if err != nil {
		return err
	}
	existing := os.NewFile(uintptr(fd), dir)
	defer existing.Close()
	below := strings.TrimPrefix(point[len(dir):], "/")
	if dir == "/" || within(dir, "/run") { // they are the sandbox's own
		return createPath(root+point, isDir)
	}
	copied, err := os.MkdirTemp(site, "dir")
	if err != nil {
		return err
	}
	name, _, _ := strings.Cut(below, "/")
	if err := errors.Join(mirrorDir(existing, copied, name), createPath(copied+"/"+below, isDir)); err != nil {
		return err
	}
	mount, err := unix.OpenTree(unix.AT_FDCWD, copied, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	if err := unix.MoveMount(mount, "", fd, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH); err != nil {
		return err
	}
	return unix.Unmount(copied, unix.MNT_DETACH)
}

func createPath(p string, isDir bool) error {
	if isDir {
		return os.MkdirAll(p, 0o755)
	}
	if err := os.MkdirAll(path.Dir(p), 0o755); err != nil {
		return err
	}
	return os.WriteFile(p, nil, 0o644)
}

// mirrorDir mounts a tmpfs on to, with the permissions of a directory and all its entries but one.
func mirrorDir(dir *os.File, to, except string) error {
	var st unix.Stat_t
	fd := int(dir.Fd())
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	options := fmt.Sprintf("mode=%o,uid=%d,gid=%d", st.Mode&0o7777, st.Uid, st.Gid)
	if err := unix.Mount("dc", to, "tmpfs", 0, options); err != nil {
		return err
	}
	const aclName = "system.posix_acl_access"
	acl := make([]byte, 64<<10)
	if n, err := unix.Fgetxattr(fd, aclName, acl); err == nil {
		if err := unix.Setxattr(to, aclName, acl[:n], 0); err != nil {
			return err
		}
	}
	names, err := dir.Readdirnames(0)
	for _, name := range names {
		if name != except && err == nil {
			err = mirrorEntry(fd, name, to+"/"+name)
		}
	}
	return err
}

// mirrorEntry passes over an entry that has just been removed.
func mirrorEntry(dir int, name, to string) error {
	link := make([]byte, unix.PathMax)
	if n, err := unix.Readlinkat(dir, name, link); err == nil {
		return unix.Symlink(string(link[:n]), to)
	}
	const flags = unix.OPEN_TREE_CLONE | unix.OPEN_TREE_CLOEXEC | unix.AT_RECURSIVE | unix.AT_SYMLINK_NOFOLLOW
	mount, err := unix.OpenTree(dir, name, flags|unix.AT_NO_AUTOMOUNT)
	if err == unix.ENOENT {
		return nil
	} else if err != nil {
		return err
	}
	defer unix.Close(mount)
	var st unix.Statx_t
	if err := unix.Statx(mount, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st); err != nil {
		return err
	}
	if err := createPath(to, st.Mode&unix.S_IFMT == unix.S_IFDIR); err != nil {
		return err
	}
	if err = unix.MoveMount(mount, "", unix.AT_FDCWD, to, unix.MOVE_MOUNT_F_EMPTY_PATH); err == unix.ENOENT {
		return os.Remove(to)
	}
	return err
}

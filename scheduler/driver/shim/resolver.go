package shim

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// ResolverPath is the file that Brief.Resolver replaces.
const ResolverPath = etcPath + "/resolv.conf"

const (
	etcPath   = "/etc"
	hostsPath = etcPath + "/hosts"
)

// ownsEtc tells whether the directory /etc is the sandbox's own. When the host replaces or removes a file, the kernel
// takes the mounts on it away (mount_namespaces(7)), and a private network is of no use without its resolver, nor
// a login without its account.
func (b *Brief) ownsEtc() bool {
	// keepCovers does not reach a program that has mounts of its own.
	ownMounts := slices.ContainsFunc(b.Further, func(p Program) bool { return p.rearranges() })
	return b.PrivateNetwork && b.Resolver != nil || len(b.Etc) > 0 || ownMounts
}

// resolver gives the sandbox s.Resolver as its resolv.conf or, if that is nil, the host's. The host's is often a link
// into /run, which the sandbox does not share.
func (b *builder) resolver(s *shim) {
	if s.Hosts != nil && !s.ownsEtc() && s.Runtime == nil {
		ours := b.coverPath(s, hostsPath)
		b.do("write", hostsPath, func() error { return os.WriteFile(ours, s.Hosts, 0o644) })
		b.cover(s, ours, hostsPath)
	}
	text := s.Resolver
	real, err := filepath.EvalSymlinks(ResolverPath)
	switch {
	case s.ownsEtc():
		if text == nil {
			text, _ = os.ReadFile(ResolverPath)
		}
		files := map[string][]byte{ResolverPath: text, hostsPath: s.Hosts}
		maps.Copy(files, s.Etc)
		b.etc(files, s.accountFiles())
	case strings.HasPrefix(real, "/run/"):
		if text == nil {
			text, _ = os.ReadFile(real)
		}
		b.do("mkdir", real, func() error { return os.MkdirAll(root+filepath.Dir(real), 0o755) })
		b.do("copy", real, func() error { return os.WriteFile(root+real, text, 0o644) })
	case text != nil:
		ours := b.coverPath(s, ResolverPath)
		b.do("write", ResolverPath, func() error { return os.WriteFile(ours, text, 0o644) })
		if err == nil {
			b.bind(ours, root+real)
		}
		if s.Runtime == nil { // a runtime mounts it on the image's file, which nobody replaces
			b.cover(s, ours, ResolverPath)
		}
	}
}

// etc makes a directory with those of the files that are not nil, and the other entries of the host's /etc but some.
func (b *builder) etc(files map[string][]byte, except []string) {
	var entries []fs.DirEntry
	b.mkdir(0o755, root+etcPath)
	b.do("list", etcPath, func() (err error) { entries, err = os.ReadDir(etcPath); return err })
	for _, e := range entries {
		if path := etcPath + "/" + e.Name(); files[path] == nil && !slices.Contains(except, path) {
			b.do("mount", path, func() error { return mirror(path, e.Type()) })
		}
	}
	for path, text := range files {
		if text != nil {
			b.do("write", path, func() error { return os.WriteFile(root+path, text, 0o644) })
		}
	}
}

// mirror shows a file of the host at the same path in the sandbox, unless it has just been removed.
func mirror(path string, kind fs.FileMode) (err error) {
	switch kind {
	case fs.ModeSymlink:
		target, err := os.Readlink(path)
		if err != nil {
			return nil
		}
		return unix.Symlink(target, root+path)
	case fs.ModeDir:
		err = unix.Mkdir(root+path, 0o755)
	default:
		err = unix.Mknod(root+path, unix.S_IFREG|0o644, 0)
	}
	if err != nil {
		return err
	}
	if err = unix.Mount(path, root+path, "", unix.MS_BIND|unix.MS_REC, ""); err == unix.ENOENT {
		return os.Remove(root + path)
	}
	return err
}

// A cover is a file of the sandbox that is mounted on a path in the host's /etc.
type cover struct {
	file *os.File
	path string
}

// coverPath returns where to make the cover of a file. The kernel mounts it only from a mount that the namespace still
// has, and a nested sandbox keeps nothing of the site but its root.
func (b *builder) coverPath(s *shim, path string) string {
	dir := site
	if s.Nested {
		dir = root + "/run/dc/covers"
		b.do("mkdir", dir, func() error { return os.MkdirAll(dir, 0o755) })
	}
	return dir + "/" + filepath.Base(path)
}

func (b *builder) cover(s *shim, ours, path string) {
	b.do("open", path, func() error {
		file, err := os.Open(ours)
		s.covers = append(s.covers, cover{file, path})
		return err
	})
}

// keepCovers mounts each cover again after the host has replaced or made its own file. It looks whenever the lease is
// renewed, so that an idle shim wakes no more often.
func (s *shim) keepCovers() {
	if len(s.covers) == 0 {
		return
	}
	s.restoreCovers()
	go func() {
		for range s.renewed {
			s.restoreCovers()
		}
	}()
}

func (s *shim) restoreCovers() {
	for _, c := range s.covers {
		ours, err := c.file.Stat()
		if err != nil {
			continue
		}
		if shown, err := os.Lstat(c.path); err == nil && !os.SameFile(ours, shown) {
			_ = mountFile(c.file, c.path) // after a failure, the next renewal tries again
		}
	}
}

// mountFile covers a link at path rather than follow it.
func mountFile(file *os.File, path string) error {
	mount, err := unix.OpenTree(int(file.Fd()), "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(mount)
	return unix.MoveMount(mount, "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH)
}

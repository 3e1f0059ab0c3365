package model

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	snapshotsDir = "/.dc/snapshots/"
	tagName      = "user.tag"
)

// An inode is what the model knows of a file of any type.
type inode struct {
	mode    fs.FileMode
	content string // or the target of a symbolic link
	tag     string
	image   bool // of a disk; never set in a listing
}

func (i inode) String() string {
	if i == (inode{}) {
		return "absent"
	}
	return fmt.Sprintf("%v, %d bytes %.8q, tag %q", i.mode, len(i.content), i.content, i.tag)
}

// A tree is the model of a directory and its snapshots. The path of the top is empty, and all others begin with a
// slash. Hard links share an inode.
type tree map[string]*inode

// paths returns those that fit, parents first.
func (t tree) paths(fits func(path string) bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(t)), func(path string) bool { return !fits(path) })
}

func isLive(path string) bool { return !strings.Contains(path, snapshotsDir) }

func isSnapshot(path string) bool {
	_, name, found := strings.Cut(path, snapshotsDir)
	return found && !strings.Contains(name, "/")
}

func (t tree) live(kind fs.FileMode) []string {
	return t.paths(func(path string) bool { return isLive(path) && t[path].mode.Type() == kind })
}

// cut removes top and all below it, and returns that as a tree.
func (t tree) cut(top string) tree {
	part := tree{}
	for path, i := range t {
		if strings.HasPrefix(path+"/", top+"/") {
			part[path[len(top):]] = i
			delete(t, path)
		}
	}
	return part
}

func (t tree) paste(top string, part tree) {
	for path, i := range part {
		t[top+path] = i
	}
}

// copyOf returns what a snapshot or a clone of top has.
func (t tree) copyOf(top string) tree {
	part, copies := tree{}, map[*inode]*inode{}
	for path, i := range maps.Clone(t).cut(top) {
		if copies[i] == nil {
			copies[i] = new(*i)
		}
		if isLive(path) {
			part[path] = copies[i]
		}
	}
	return part
}

// linksOutOf tells whether a live file has names both below top and elsewhere.
func (t tree) linksOutOf(top string) bool {
	rest := maps.Clone(t)
	inside := slices.Collect(maps.Values(rest.cut(top)))
	return slices.ContainsFunc(slices.Collect(maps.Values(rest)), func(i *inode) bool { return slices.Contains(inside, i) })
}

// usage is what a directory's .dc/stat counts.
type usage struct{ Files, Bytes int }

func (t tree) usage() (u usage) {
	counted := map[*inode]bool{}
	for path, i := range t {
		if isLive(path) && !counted[i] {
			counted[i] = true
			if u.Files++; i.mode.IsRegular() {
				u.Bytes += len(i.content)
			}
		}
	}
	return u
}

// A listing is a tree as programs see it.
type listing map[string]inode

func (t tree) listing() listing {
	l := listing{}
	for path, i := range t {
		l[path] = inode{mode: i.mode, content: i.content, tag: i.tag}
	}
	return l
}

func readInode(path string) (i inode, err error) {
	info, err := os.Lstat(path)
	if err != nil {
		return i, err
	}
	switch i.mode = info.Mode(); i.mode.Type() {
	case fs.ModeSymlink:
		i.content, err = os.Readlink(path)
		return i, err
	case 0:
		if i.content, err = readFile(path); err != nil {
			return i, err
		} else if len(i.content) != int(info.Size()) {
			return i, fmt.Errorf("%s has the size %d, and %d bytes to read", path, info.Size(), len(i.content))
		}
	}
	tag := make([]byte, 64)
	n, err := unix.Lgetxattr(path, tagName, tag)
	if errors.Is(err, unix.ENODATA) {
		return i, nil
	}
	i.tag = string(tag[:max(n, 0)])
	return i, os.NewSyscallError("getxattr "+path, err)
}

// read adds a path below top to the listing, with all below it.
func (l listing) read(top, path string) (err error) {
	if l[path], err = readInode(top + path); err != nil || !l[path].mode.IsDir() {
		return err
	}
	dirs := []string{path + "/"}
	if isLive(path) {
		dirs = append(dirs, path+snapshotsDir)
	}
	for _, dir := range dirs {
		entries, err := os.ReadDir(top + dir)
		if err != nil {
			return err
		}
		for _, e := range entries {
			if err := l.read(top, dir+e.Name()); err != nil {
				return err
			}
		}
	}
	return nil
}

// differences describes where a listing is not the wanted one. If partly is set, it is the result of a write that may
// have been applied in part.
func (l listing) differences(want, partly listing) (all []string) {
	both := maps.Clone(l)
	maps.Copy(both, want)
	for _, path := range slices.Sorted(maps.Keys(both)) {
		if l[path] != want[path] && (partly == nil || !l[path].between(want[path], partly[path])) {
			all = append(all, fmt.Sprintf("%s is %v; want %v", path, l[path], want[path]))
		}
	}
	return all
}

// mixes tells whether a rollback is under way: each file is as before or after it, and none that is in both is absent.
// The attributes of directories, and the names that the rollback makes for itself, are left out.
func (l listing) mixes(before, after listing) bool {
	all := maps.Clone(l)
	maps.Copy(all, before)
	for path := range all {
		got, was, will := l[path], before[path], after[path]
		switch {
		case got == was, got == will, strings.Contains(path, "rollback-"):
		case got.mode.IsDir() && will.mode.IsDir():
		case got == (inode{}) && was.mode.IsDir() != will.mode.IsDir():
		default:
			return false
		}
	}
	return true
}

// hasRenameLink tells whether the only difference is the name that a file with one copy has before it replaces another.
func (l listing) hasRenameLink(before listing) bool {
	rest := maps.Clone(l)
	maps.DeleteFunc(rest, func(path string, _ inode) bool { return strings.Contains(path, "/.rename-") })
	return len(rest) == len(l)-1 && maps.Equal(rest, before)
}

// between tells whether an inode has the first bytes of the write that leads from before to after.
func (i inode) between(before, after inode) bool {
	n := 0
	for n < min(len(i.content), len(after.content)) && i.content[n] == after.content[n] {
		n++
	}
	before.content = after.content[:n] + before.content[min(n, len(before.content)):]
	return i == before && n >= 1
}

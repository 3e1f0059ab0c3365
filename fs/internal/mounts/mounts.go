// Package mounts makes, finds and removes the FUSE mounts of the tree, as root or through fusermount3.
package mounts

import (
	"fmt"
	"slices"
	"strconv"

	"missingos/fs/internal/caller"
	"missingos/srv/dc"
)

// Name is the source of a mount, and its type after "fuse.".
const Name = "dc"

// An Entry describes a mount.
type Entry struct {
	Connection string // the number of its connection, for FUSE
	Type       string
	Source     string
}

func entryOf(m *caller.Mount) Entry {
	if m.Major != 0 { // no FUSE mount
		return Entry{fmt.Sprintf("%d:%d", m.Major, m.Minor), m.FSType, m.Source}
	}
	return Entry{strconv.Itoa(m.Minor), m.FSType, m.Source}
}

// Ours tells whether the mount is a tree.
func (e Entry) Ours() bool { return e.Type == "fuse."+Name }

// At finds the mount on top at path.
func At(path string) (at Entry, ok bool, err error) {
	table, err := caller.OwnMounts()
	if err != nil {
		return Entry{}, false, dc.Errorf(dc.Internal, "mount", path, "%w", err)
	}
	for _, m := range table {
		if m.Mountpoint == path {
			at, ok = entryOf(m), true
		}
	}
	return at, ok, nil
}

// ConnectionAt is the number of the FUSE connection of the tree that is mounted at path.
func ConnectionAt(path string) (number string, ok bool) {
	at, ok, err := At(path)
	return at.Connection, ok && err == nil && at.Ours()
}

// IsAt tells whether a connection is still the one that is mounted at path.
func IsAt(path, connection string) bool {
	now, ok := ConnectionAt(path)
	return ok && now == connection
}

// UnmountIfUnused unmounts a connection from path, unless a process has a file or directory of that mount open or is in
// a call on it, or the connection has a bind mount.
func UnmountIfUnused(path, connection string) bool {
	return IsAt(path, connection) && !isBound(path, connection) && Unmount(path, false) == nil
}

// isBound looks for bind mounts, which do not make a mount busy. In other mount namespaces it counts only those of
// subdirectories, since every new namespace has a copy of the whole mount. Mounts that are unknown do not count.
func isBound(path, connection string) bool {
	ofPart := func(m *caller.Mount) bool { return entryOf(m).Connection == connection && m.Root != "/" }
	elsewhere := func(m *caller.Mount) bool { return entryOf(m).Connection == connection && m.Mountpoint != path }
	own, _ := caller.OwnMounts()
	return slices.ContainsFunc(own, ofPart) || slices.ContainsFunc(own, elsewhere) ||
		slices.ContainsFunc(caller.OtherMounts(), ofPart)
}

// Package mounts makes, finds and removes the FUSE mounts of the tree, as root or through fusermount3.
package mounts

import (
	"os"
	"path/filepath"
	"strings"

	"missingos/srv/dc"
)

// Name is the source of a mount, and its type after "fuse.".
const Name = "dc"

// An Entry is a line of /proc/self/mountinfo, proc(5).
type Entry struct {
	ID         string
	Connection string // the number of its connection, for FUSE
	Root       string // the directory of the file system that is mounted
	Path       string
	Type       string
	Source     string
}

// Ours tells whether the mount is a tree.
func (e Entry) Ours() bool { return e.Type == "fuse."+Name }

// At finds the mount on top at path.
func At(path string) (at Entry, ok bool, err error) {
	table, err := readTable("/proc/self")
	if err != nil {
		return Entry{}, false, dc.Errorf(dc.Internal, "mount", path, "%w", err)
	}
	for _, e := range table {
		if e.Path == path {
			at, ok = e, true
		}
	}
	return at, ok, nil
}

// readTable lists the mounts that a process sees. dir is its directory in /proc.
func readTable(dir string) (table []Entry, err error) {
	text, err := os.ReadFile(dir + "/mountinfo")
	for line := range strings.Lines(string(text)) {
		if e, valid := parseEntry(line); valid {
			table = append(table, e)
		}
	}
	return table, err
}

func parseEntry(line string) (Entry, bool) {
	before, after, ok := strings.Cut(strings.TrimSpace(line), " - ")
	front, back := strings.Fields(before), strings.Fields(after)
	if !ok || len(front) < 5 || len(back) < 2 {
		return Entry{}, false
	}
	major, minor, _ := strings.Cut(front[2], ":")
	if major != "0" { // as for all FUSE mounts
		minor = front[2]
	}
	return Entry{front[0], minor, front[3], unescape.Replace(front[4]), back[0], unescape.Replace(back[1])}, true
}

var unescape = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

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
// subdirectories, since every new namespace has a copy of the whole mount.
func isBound(path, connection string) bool {
	processes, _ := filepath.Glob("/proc/[0-9]*")
	seen := map[string]bool{}
	for i, dir := range append([]string{"/proc/self"}, processes...) {
		namespace, _ := os.Readlink(dir + "/ns/mnt")
		if seen[namespace] {
			continue
		}
		seen[namespace] = true
		table, _ := readTable(dir) // the process may have ended
		for _, e := range table {
			if e.Connection == connection && (e.Root != "/" || i == 0 && e.Path != path) {
				return true
			}
		}
	}
	return false
}

// Package mounts makes, finds and removes the FUSE mounts of the tree, as root or through fusermount3.
package mounts

import (
	"os"
	"strings"

	"missingos/srv/dc"
)

// Name is the source of a mount, and its type after "fuse.".
const Name = "dc"

// An Entry is a line of /proc/self/mountinfo, proc(5).
type Entry struct {
	Connection string // the number of its connection, for FUSE
	Path       string
	Type       string
	Source     string
}

// Ours tells whether the mount is a tree.
func (e Entry) Ours() bool { return e.Type == "fuse."+Name }

// At finds the mount on top at path.
func At(path string) (at Entry, ok bool, err error) {
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return Entry{}, false, dc.Errorf(dc.Internal, "mount", path, "%w", err)
	}
	for line := range strings.Lines(string(table)) {
		if e, valid := parseEntry(line); valid && e.Path == path {
			at, ok = e, true
		}
	}
	return at, ok, nil
}

func parseEntry(line string) (Entry, bool) {
	before, after, ok := strings.Cut(strings.TrimSpace(line), " - ")
	front, back := strings.Fields(before), strings.Fields(after)
	if !ok || len(front) < 5 || len(back) < 2 {
		return Entry{}, false
	}
	_, minor, _ := strings.Cut(front[2], ":")
	return Entry{minor, unescape.Replace(front[4]), back[0], unescape.Replace(back[1])}, true
}

var unescape = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// ConnectionAt is the number of the FUSE connection of the tree that is mounted at path.
func ConnectionAt(path string) (number string, ok bool) {
	at, ok, err := At(path)
	return at.Connection, ok && err == nil && at.Ours()
}
